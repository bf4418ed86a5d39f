//! The proxy port: accept loops, reload and graceful shutdown.

use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use piko_net::Port;
use piko_net::limiter::ConnState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::descriptors::ClientDescriptors;
use super::public_ports::PublicPorts;
use super::worker_balance::WorkerLoads;
use crate::proxy::worker::{Parts, WorkerProxy};
use crate::replicated::reservations::Reservations;
use crate::runtime::tls::Acceptor;
use crate::runtime::workers::{self, Workers};
use crate::upstream::AgentHandoff;

/// The node's components that the proxy port depends on.
pub(crate) struct ProxyParts {
    pub(crate) tls: Acceptor,
    /// An acceptor with the certificates of `tls` but without ALPN.
    pub(crate) raw_tls: Acceptor,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) agents: AgentHandoff,
    /// The components that the port's requests use.
    pub(crate) parts: Parts,
}

/// How long idle connections stay open after the port closes, for requests that are already in transit.
pub(crate) const IDLE_GRACE: Duration = Duration::from_millis(250);

/// At shutdown, a connection has this long to complete its handshake and its request head.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(2);
const UNUSED_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a client has to complete a lingering close, once the port has been closed for [`UNUSED_TIMEOUT`].
const SHORT_LINGER: Duration = Duration::from_millis(500);
/// The time reserved before the shutdown deadline for the WebSocket closing handshake, which takes one round trip.
const WEBSOCKET_CLOSE_GRACE: Duration = Duration::from_millis(500);

/// The time after the shutdown deadline in which unfinished requests get a 503 or a reset.
const ABORT_GRACE: Duration = Duration::from_millis(250);

/// The proxy port and the public ports, with the workers that serve their connections.
pub(crate) struct Proxy {
    port: Port,
    public_ports: Arc<PublicPorts>,
    /// The signal to close every connection that has no request in flight.
    close_idle: CancellationToken,
    /// The signal to close the idle connections that have already served a request.
    close_kept_alive: CancellationToken,
    stop: watch::Sender<bool>,
    parts: Parts,
    /// The connection handlers, indexed by worker.
    apps: Arc<[Arc<App>]>,
    loads: Arc<WorkerLoads>,
    workers: Arc<Workers>,
}

impl Proxy {
    /// Starts everything but the listeners.
    pub(crate) fn start(
        descriptors: ClientDescriptors,
        parts: ProxyParts,
        workers: &Arc<Workers>,
    ) -> std::io::Result<Proxy> {
        let ProxyParts { tls, raw_tls, reservations, agents, parts } = parts;
        let port = descriptors.proxy.clone();
        let (stop, stopping) = watch::channel(false);
        let close_idle = CancellationToken::new();
        let close_kept_alive = close_idle.child_token();
        // All workers accept from the same socket. A worker hands a connection over only if it has too many.
        let loads = WorkerLoads::new(workers);
        let app = |_| App {
            worker: WorkerProxy::new(parts.clone()),
            // A child token per worker avoids contention on the waiter list.
            close_idle: close_idle.child_token(),
            close_kept_alive: close_kept_alive.child_token(),
            tls: tls.clone(),
            raw_tls: raw_tls.clone(),
            agents: agents.clone(),
            stopping: stopping.clone(),
            phase: parts.phase.clone(),
            port: port.clone(),
        };
        let apps: Arc<[Arc<App>]> = workers.all().map(app).map(Arc::new).collect();

        let public_ports = PublicPorts::start(
            &parts.snapshot.load().config.proxy,
            &reservations,
            descriptors,
            apps.clone(),
            loads.clone(),
            workers.clone(),
            parts.metrics.clone(),
        )?;
        Ok(Proxy {
            port,
            public_ports,
            close_idle,
            close_kept_alive,
            stop,
            parts,
            apps,
            loads,
            workers: workers.clone(),
        })
    }

    /// Accepts clients, also on the public ports.
    pub(crate) fn listen(&self, listener: &TcpListener) -> std::io::Result<()> {
        self.public_ports.listen();
        for (index, worker) in self.workers.all().enumerate() {
            let loads = self.loads.clone();
            let apps = self.apps.clone();
            self.port.accept(
                listener.try_clone()?,
                worker,
                move |_| loads.assign(index),
                move |accepted| {
                    let apps = apps.clone();
                    async move {
                        let local_app = workers::current().and_then(|worker| apps.get(worker));
                        if let Some(app) = local_app {
                            app.serve(accepted).await;
                        }
                    }
                },
            )?;
        }
        Ok(())
    }

    /// Returns the function to call after a reload, which releases the previous snapshot and updates the public ports.
    ///
    /// Requests use the new snapshot even without that call, also on open connections. Those connections keep their
    /// original connection-level limits.
    pub(crate) fn reloader(&self) -> Box<dyn Fn() + Send + Sync> {
        let apps = self.apps.clone();
        let public_ports = self.public_ports.clone();
        let snapshot = self.parts.snapshot.clone();
        Box::new(move || {
            // Loading rebuilds the worker's proxy, which an idle worker would otherwise keep with its old snapshot.
            for app in apps.iter() {
                drop(app.worker.load());
            }
            public_ports.reload(&snapshot.load().config.proxy);
        })
    }

    /// Waits until the clients that are held after the node's start have gone on.
    pub(crate) async fn wait_for_held_clients(&self) {
        self.parts.router.startup.hold().await;
    }

    /// Waits for the open streams while new ones are still served, for less than `grace`.
    pub(crate) async fn wait_while_serving(&self, grace: Duration) {
        self.parts.streams.wait_while_serving(grace).await;
    }

    /// Closes the connections that wait for a further request, so that [`Proxy::stop`] need not wait for them. Call it
    /// once responses have carried `Connection: close` for [`IDLE_GRACE`].
    pub(crate) fn close_kept_alive(&self) {
        self.close_kept_alive.cancel();
    }

    /// Stops as [`Proxy::stop`] does. Once `became_last` has completed, because no other node is ready, it also ends
    /// long-lived streams and long polls as soon as only idle ones remain.
    pub(crate) async fn stop_when_idle(
        self,
        grace: Duration,
        became_last: impl Future<Output = ()>,
    ) -> usize {
        let Parts { streams, close_websockets, .. } = self.parts.clone();
        let close_long_lived = async {
            streams.wait_until_idle().await;
            close_websockets.cancel();
            sleep(WEBSOCKET_CLOSE_GRACE).await;
            streams.abort_long_lived();
        };
        let close_idle = async {
            became_last.await;
            let ((), never) = tokio::join!(close_long_lived, streams.abandon_unanswered());
            never
        };
        let port = self.port.clone();
        tokio::select! {
            aborted = self.stop(grace) => aborted,
            never = abort_unused(&port) => match never {},
            never = close_idle => match never {},
        }
    }

    /// Stops accepting, waits up to `grace` for in-flight requests, then aborts the rest. Returns the number of aborted
    /// connections.
    ///
    /// HTTP/2 clients get GOAWAY, idle HTTP/1 connections close after [`IDLE_GRACE`], and WebSockets get a close frame
    /// shortly before the deadline.
    async fn stop(self, grace: Duration) -> usize {
        let deadline = Instant::now() + grace;
        self.public_ports.close();
        self.port.close();
        self.stop.send_replace(true);

        let idle_deadline = deadline.min(Instant::now() + IDLE_GRACE);
        if timeout_at(idle_deadline, self.port.tasks().wait()).await.is_err() {
            self.close_idle.cancel();
        }

        let websocket_deadline =
            Instant::now() + deadline.saturating_duration_since(Instant::now() + WEBSOCKET_CLOSE_GRACE);
        if timeout_at(websocket_deadline, self.port.tasks().wait()).await.is_err() {
            self.parts.close_websockets.cancel();
        }
        if timeout_at(deadline, self.port.tasks().wait()).await.is_ok() {
            return 0;
        }

        let aborted = self.port.tasks().len();
        self.parts.abort_requests.cancel();
        self.port.drain(Instant::now() + ABORT_GRACE).await.max(aborted)
    }
}

/// A port that is dropped without a graceful stop closes at once, along with its connections.
impl Drop for Proxy {
    fn drop(&mut self) {
        self.public_ports.close();
        self.port.close();
        self.port.abort();
    }
}

/// Ends the connections that would otherwise keep a closed port's node running without a request: those with an
/// unfinished handshake or request head, and those that their clients do not close.
async fn abort_unused(port: &Port) -> Infallible {
    sleep(UNUSED_TIMEOUT).await;
    loop {
        port.abort_lasting(&[ConnState::New, ConnState::Head], UNUSED_TIMEOUT);
        port.abort_lasting(&[ConnState::Closing], SHORT_LINGER);
        sleep(UNUSED_CHECK_INTERVAL).await;
    }
}
