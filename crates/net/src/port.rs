//! The accept loop shared by all TCP ports.

use std::future::Future;
use std::net::{IpAddr, SocketAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use piko_units::Backoff;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::limiter::{ConnState, Limiter, LimiterConfig, Permit};
use crate::stats::{Counts, Reason};

/// Initial delay after `accept` fails for lack of file descriptors or memory, when an immediate retry would fail too.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
/// The longest delay after `accept` fails. The delay doubles with each failure.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum rejected connections kept open so that they can read the response. Any more are closed immediately.
const MAX_LINGERING_REJECTIONS: usize = 64;
/// Maximum connections accepted from the kernel's backlog when a port closes: the size of that backlog.
const MAX_BACKLOG: usize = 4096;
/// How long a rejected client has to read the response.
const REJECTION_LINGER: Duration = Duration::from_secs(1);
/// Maximum bytes to drain from a rejected client: enough for what was in flight.
const REJECTION_LINGER_BYTES: u64 = 64 << 10;

/// Responses for clients that get no permit. TLS ports send none, since that would cost a handshake.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rejections {
    /// The response when the port is full. If empty, the connection is just closed.
    pub full: &'static [u8],
    /// The response when the client's address is at its limit. If empty, the connection is just closed.
    pub share: &'static [u8],
}

/// An accepted connection with its permit.
pub struct AcceptedConnection {
    /// The connection. Nothing has been read from it.
    pub stream: TcpStream,
    /// The socket's peer address, or the client address from [`AcceptedConnection::read_proxy_header`].
    pub from: SocketAddr,
    /// The socket's peer, if its PROXY protocol header has replaced `from`.
    pub proxy: Option<IpAddr>,
    /// The limiter's permit, which must be held for the lifetime of the connection.
    pub permit: Permit,
}

/// The runtime that serves a connection, with an optional guard. A runtime [`Handle`] converts into it.
pub struct Placement {
    runtime: Handle,
    /// A guard that is dropped when the connection has ended.
    guard: Option<Box<dyn Send>>,
}

impl Placement {
    /// Serves the connection on `runtime`, and keeps `guard` alive until the connection ends.
    pub fn new(runtime: Handle, guard: impl Send + 'static) -> Placement {
        Placement { runtime, guard: Some(Box::new(guard)) }
    }

    /// Serves the connection on the runtime that accepted it, whatever the client's address.
    pub fn here(_from: IpAddr) -> Placement {
        Handle::current().into()
    }
}

impl From<Handle> for Placement {
    fn from(runtime: Handle) -> Placement {
        Placement { runtime, guard: None }
    }
}

/// A listening port: its accept loops and their connections.
#[derive(Clone)]
pub struct Port {
    limiter: Arc<Limiter>,
    rejections: Rejections,
    /// The number of rejected connections that are still open.
    rejecting: Arc<AtomicUsize>,
    /// The token whose cancellation stops the accept loops.
    accepting: CancellationToken,
    tasks: TaskTracker,
}

impl Port {
    /// Creates a port with no listeners yet.
    pub fn new(limits: LimiterConfig, counts: Arc<Counts>, rejections: Rejections) -> Port {
        Port::with_limiter(Limiter::new(limits, counts), rejections)
    }

    /// Creates a port with no listeners yet and the given limiter, such as a [`Limiter::exact`].
    pub fn with_limiter(limiter: Arc<Limiter>, rejections: Rejections) -> Port {
        Port {
            limiter,
            rejections,
            rejecting: Arc::default(),
            accepting: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    /// Accepts from `listener` on `runtime` until [`Port::close`]. Each connection runs `serve` in its own task,
    /// on the runtime that `pick_runtime` chooses for its address, such as the current one, the next in round robin, or
    /// the least loaded.
    ///
    /// # Errors
    /// Fails if the listener cannot be registered with the runtime.
    pub fn accept<S, F, A>(
        &self,
        listener: StdListener,
        runtime: &Handle,
        pick_runtime: impl Fn(IpAddr) -> A + Send + Sync + 'static,
        serve: S,
    ) -> std::io::Result<()>
    where
        S: Fn(AcceptedConnection) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
        A: Into<Placement>,
    {
        listener.set_nonblocking(true)?;
        let listener = {
            // A listener registers with the runtime that is current when it is created.
            let _inside = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let port = self.clone();
        let serve = Arc::new(serve);
        let pick_runtime = move |from| pick_runtime(from).into();
        self.tasks.spawn_on(async move { port.run(listener, pick_runtime, serve).await }, runtime);
        Ok(())
    }

    /// Takes over a connection from another port, and serves it on `runtime` under this port's limits.
    pub fn adopt<S, F>(&self, accepted: AcceptedConnection, runtime: &Handle, serve: S)
    where
        S: Fn(AcceptedConnection) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.admit(accepted.stream, accepted.from, &|_| runtime.clone().into(), &Arc::new(serve));
    }

    /// The port's connection counters.
    pub fn counts(&self) -> &Arc<Counts> {
        self.limiter.counts()
    }

    /// The number of open connections, across all accept loops of the port.
    pub fn open(&self) -> usize {
        self.limiter.open()
    }

    /// Changes the connection limit, like [`Limiter::set_max`].
    pub fn set_max(&self, max: usize) {
        self.limiter.set_max(max);
    }

    /// The tasks that [`Port::drain`] waits for.
    pub fn tasks(&self) -> &TaskTracker {
        &self.tasks
    }

    /// Stops accepting. Open connections continue.
    pub fn close(&self) {
        self.accepting.cancel();
        self.tasks.close();
    }

    /// Aborts every connection and returns their number. Each closes when its thread next polls it.
    pub fn abort(&self) -> usize {
        self.limiter.abort_all()
    }

    /// Aborts the connections that have been in one of these states for at least `duration`.
    pub fn abort_lasting(&self, states: &[ConnState], duration: Duration) {
        self.limiter.abort_lasting(states, duration);
    }

    /// Closes the port, waits until `deadline` for its connections to end, and aborts the rest. Returns the number
    /// aborted.
    ///
    /// An aborted connection closes when its thread next polls it. The wait for that is bounded, in case a thread has
    /// stalled.
    pub async fn drain(&self, deadline: Instant) -> usize {
        self.close();
        if tokio::time::timeout_at(deadline, self.tasks.wait()).await.is_ok() {
            return 0;
        }
        let aborted = self.abort();
        let _ = timeout(MAX_BACKOFF, self.tasks.wait()).await;
        aborted
    }

    async fn run<S, F>(
        &self,
        listener: TcpListener,
        pick_runtime: impl Fn(IpAddr) -> Placement,
        serve: Arc<S>,
    ) where
        S: Fn(AcceptedConnection) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let next = async {
                self.limiter.wait_for_evictions().await;
                listener.accept().await
            };
            let accepted = tokio::select! {
                accepted = next => accepted,
                () = self.accepting.cancelled() => return self.accept_backlog(listener, &pick_runtime, &serve),
            };
            match accepted {
                Ok((stream, from)) => {
                    backoff.reset();
                    self.admit(stream, from, &pick_runtime, &serve);
                }
                // The client disconnected before it was accepted.
                Err(e) if is_connection_error(&e) => {}
                Err(e) => {
                    self.counts().record(Reason::AcceptFailed, &e);
                    // The process is probably out of file descriptors, so free those of idle connections.
                    self.limiter.evict();
                    tokio::select! {
                        () = tokio::time::sleep(backoff.next_delay()) => {}
                        () = self.accepting.cancelled() => return,
                    }
                }
            }
        }
    }

    /// Accepts the connections already in the backlog, which closing the listener would reset.
    fn accept_backlog<S, F>(
        &self,
        listener: TcpListener,
        pick_runtime: &impl Fn(IpAddr) -> Placement,
        serve: &Arc<S>,
    ) where
        S: Fn(AcceptedConnection) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        // The runtime knows only what had arrived at its last poll, which on a busy thread was long ago.
        let Ok(listener) = listener.into_std() else { return };
        for _ in 0..MAX_BACKLOG {
            let Ok((stream, from)) = listener.accept() else { return };
            if let Ok(stream) = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)) {
                self.admit(stream, from, pick_runtime, serve);
            }
        }
    }

    /// Gets a permit for a connection and spawns its task on the runtime from `pick_runtime`, or else rejects it.
    fn admit<S, F>(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        pick_runtime: &impl Fn(IpAddr) -> Placement,
        serve: &Arc<S>,
    ) where
        S: Fn(AcceptedConnection) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        // On a dual-stack socket, Linux reports an IPv4 client as `::ffff:a.b.c.d`.
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let permit = match self.limiter.enter(from) {
            Ok(permit) => permit,
            Err(reason) => return self.reject(stream, from, reason),
        };
        // This fails only if the connection is already closed.
        let _ = stream.set_nodelay(true);

        let state = permit.watch();
        let serve = serve.clone();
        let Placement { runtime, guard } = pick_runtime(from.ip());
        let task = if runtime.id() == Handle::current().id() {
            self.tasks.spawn(async move {
                let _guard = guard;
                serve(AcceptedConnection { stream, from, proxy: None, permit }).await;
            })
        } else {
            // Deregister from this thread's reactor, so that only the serving runtime polls the socket.
            let stream = stream.into_std();
            let counts = self.counts().clone();
            let moved = async move {
                let _guard = guard;
                match stream.and_then(TcpStream::from_std) {
                    Ok(stream) => serve(AcceptedConnection { stream, from, proxy: None, permit }).await,
                    Err(e) => counts.record(Reason::AcceptFailed, &e),
                }
            };
            self.tasks.spawn_on(moved, &runtime)
        };
        state.set_initial_task(task.abort_handle());
    }

    /// Sends the rejection response and lingers. Closing with unread data would reset the connection and could discard
    /// the response (RFC 9112, section 9.6).
    fn reject(&self, mut stream: TcpStream, from: SocketAddr, reason: Reason) {
        self.counts().record(reason, &from.ip());
        let response = if reason == Reason::Full { self.rejections.full } else { self.rejections.share };
        if response.is_empty() || self.rejecting.load(Relaxed) >= MAX_LINGERING_REJECTIONS {
            return;
        }

        // Concurrent callers may slightly exceed the limit, which is harmless.
        self.rejecting.fetch_add(1, Relaxed);
        let rejecting = self.rejecting.clone();
        self.tasks.spawn(async move {
            let respond = async {
                stream.write_all(response).await?;
                stream.shutdown().await?;
                tokio::io::copy(&mut stream.take(REJECTION_LINGER_BYTES), &mut tokio::io::sink()).await
            };
            let _ = timeout(REJECTION_LINGER, respond).await;
            rejecting.fetch_sub(1, Relaxed);
        });
    }
}

/// Whether a failed bind may succeed later: another process may release the port, or a floating address may move to
/// this machine.
pub fn is_transient(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{AddrInUse, AddrNotAvailable};
    matches!(error.kind(), AddrInUse | AddrNotAvailable)
}

/// Whether an `accept(2)` error affects only one connection, rather than the listener.
fn is_connection_error(e: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(e.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    const FULL: Rejections = Rejections { full: b"full", share: b"share" };

    fn port(max: usize) -> (Port, SocketAddr) {
        let limits = LimiterConfig { max, address_share: 1.0, reserve: 0 };
        let port = Port::new(limits, Arc::new(Counts::new("test")), FULL);
        let listener = StdListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let serve = |mut accepted: AcceptedConnection| async move {
            accepted.permit.set(crate::limiter::ConnState::Busy);
            let mut byte = [0];
            while accepted.stream.read(&mut byte).await.is_ok_and(|n| n > 0) {
                accepted.stream.write_all(&byte).await.unwrap();
            }
        };
        port.accept(listener, &Handle::current(), Placement::here, serve).unwrap();
        (port, addr)
    }

    async fn echoed(stream: &mut TcpStream) -> bool {
        let mut byte = [0];
        stream.write_all(b"x").await.is_ok() && stream.read(&mut byte).await.is_ok_and(|n| n == 1)
    }

    #[tokio::test]
    async fn a_rejected_client_receives_the_response() {
        let (port, addr) = port(1);
        let mut served = Vec::new();
        // One more than allowed may get in: see `Limiter::enter`.
        for _ in 0..2 {
            let mut client = TcpStream::connect(addr).await.unwrap();
            assert!(echoed(&mut client).await);
            served.push(client);
        }
        let mut refused = TcpStream::connect(addr).await.unwrap();
        let mut response = String::new();
        refused.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "full");
        assert!(echoed(&mut served[0]).await);
        assert_eq!(port.counts().of(Reason::Full), 1);
    }

    #[tokio::test]
    async fn drain_aborts_connections_still_open_at_the_deadline() {
        let (port, addr) = port(8);
        let mut closes = TcpStream::connect(addr).await.unwrap();
        let mut stays = TcpStream::connect(addr).await.unwrap();
        assert!(echoed(&mut closes).await && echoed(&mut stays).await);
        let drained = tokio::spawn({
            let port = port.clone();
            async move { port.drain(Instant::now() + Duration::from_millis(300)).await }
        });
        drop(closes);
        assert_eq!(drained.await.unwrap(), 1);
        assert!(!echoed(&mut stays).await);
        assert!(TcpStream::connect(addr).await.is_err(), "the listener is closed");
        assert_eq!(port.open(), 0);
    }

    #[tokio::test]
    async fn closing_serves_a_connection_that_the_runtime_has_not_noticed() {
        let (port, addr) = port(8);
        let client = std::net::TcpStream::connect(addr).unwrap();
        port.close();
        client.set_nonblocking(true).unwrap();
        assert!(echoed(&mut TcpStream::from_std(client).unwrap()).await);
    }

    #[tokio::test]
    async fn a_quiet_port_drains_at_once() {
        let (port, addr) = port(8);
        let mut client = TcpStream::connect(addr).await.unwrap();
        assert!(echoed(&mut client).await);
        drop(client);
        assert_eq!(port.drain(Instant::now() + Duration::from_secs(60)).await, 0);
    }
}
