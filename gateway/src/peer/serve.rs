//! The peer port, which accepts links from other nodes and relays their requests to local agents.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use piko_net::limiter::ConnState;
use piko_net::tls::first_byte;
use piko_net::{AcceptedConnection, Port, Reason};
use piko_telemetry::traces::Traces;
use piko_tunnel::Settings;
use piko_tunnel::boxed::boxed;
use piko_tunnel::io::{BoxIo, socket};
use piko_tunnel::liveness::lifecycle::Event;
use piko_tunnel::session::agent::{AgentSession, Incoming, Siblings};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::last_hop::LastHop;
use super::query;
use super::query::QueryHandler;
use super::relay::{relay, start_span};
use super::roster;
use super::trust::PeerCas;
use super::worker_balance::WorkerBalancer;
use crate::cluster::trust::LinkAuth;
use crate::route::Router;
use crate::runtime::workers::Workers;

/// The maximum number of concurrent queries across all peers. Each may buffer a response of several MiB.
const MAX_QUERIES: usize = 16;
/// The timeout for a connection's first byte, which nodes send immediately. Until a connection is authenticated, a full
/// port may also evict it.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a draining link is checked for a dead peer.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A peer that is silent in this many checks in a row has missed more than a round trip.
const MAX_SILENT_POLLS: u32 = 6;
/// How long to wait for aborted tasks to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A function that takes over a stream that carries a resumed tunnel.
type ResumeHandler = Arc<dyn Fn(Incoming) -> BoxFuture<'static, ()> + Send + Sync>;

/// A running peer port. Everything it started ends with [`PeerPort::stop`].
pub(crate) struct PeerPort {
    port: Port,
    shared: Shared,
}

/// The state that all inbound links share.
#[derive(Clone)]
struct Shared {
    router: Arc<Router>,
    last_hop: Arc<dyn Fn() -> LastHop + Send + Sync>,
    traces: Traces,
    query_handler: QueryHandler,
    resume_handler: ResumeHandler,
    /// The [`MAX_QUERIES`] permits for queries that this node responds to itself.
    query_permits: Arc<Semaphore>,
    /// A separate set of permits for detours, which wait for another node and must not hold up this node's own
    /// responses.
    detour_permits: Arc<Semaphore>,
    link_auth: LinkAuth,
    cas: PeerCas,
    settings: Settings,
    /// One group for all links, since the port cannot tell which of them belong together.
    siblings: Siblings,
    /// Canceling this token makes the other nodes open no more streams.
    leaving: CancellationToken,
    /// Canceling this token ends every link and stream at once.
    abort: CancellationToken,
    tasks: TaskTracker,
}

/// The dependencies of the peer port.
pub(crate) struct PeerParts {
    pub(crate) router: Arc<Router>,
    pub(crate) last_hop: Arc<dyn Fn() -> LastHop + Send + Sync>,
    pub(crate) traces: Traces,
    /// The handler of queries about this node.
    pub(crate) query_handler: QueryHandler,
    pub(crate) resume_handler: ResumeHandler,
    pub(crate) link_auth: LinkAuth,
    pub(crate) cas: PeerCas,
    pub(crate) settings: Settings,
}

impl PeerPort {
    /// Serves other nodes on a bound listener.
    pub(crate) fn start(
        listener: TcpListener,
        port: Port,
        parts: PeerParts,
        workers: Arc<Workers>,
    ) -> std::io::Result<PeerPort> {
        let PeerParts { router, last_hop, traces, query_handler, resume_handler, link_auth, cas, settings } =
            parts;
        let shared = Shared {
            router,
            last_hop,
            traces,
            query_handler,
            resume_handler,
            query_permits: Arc::new(Semaphore::new(MAX_QUERIES)),
            detour_permits: Arc::new(Semaphore::new(MAX_QUERIES)),
            link_auth,
            cas,
            settings,
            siblings: Siblings::default(),
            leaving: CancellationToken::new(),
            abort: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };

        let peer = PeerPort { port, shared: shared.clone() };
        let balancer = WorkerBalancer::new(workers);
        let assign = move |from| balancer.assign(from);
        peer.port.accept(listener, &Handle::current(), assign, move |accepted| {
            let shared = shared.clone();
            async move {
                let abort = shared.abort.clone();
                abort.run_until_cancelled(accept_link(accepted, shared)).await;
            }
        })?;
        Ok(peer)
    }

    /// Returns a function that serves a simulated link, which needs no handshake.
    #[cfg(feature = "simulation")]
    pub(crate) fn acceptor(&self) -> impl Fn(BoxIo, SocketAddr) + Send + use<> {
        let shared = self.shared.clone();
        move |io, from| {
            if !shared.leaving.is_cancelled() {
                shared.spawn(serve_link(io, from, shared.clone()));
            }
        }
    }

    /// Stops accepting streams, lets open ones finish within `grace`, then aborts the rest. It does not wait for a
    /// stalled worker.
    pub(crate) async fn stop(self, grace: Duration) {
        let deadline = Instant::now() + grace;
        self.shared.leaving.cancel();
        self.port.close();
        self.shared.tasks.close();

        let all = async {
            self.port.tasks().wait().await;
            self.shared.tasks.wait().await;
        };
        if tokio::time::timeout_at(deadline, all).await.is_err() {
            self.shared.abort.cancel();
            let _ = tokio::time::timeout(STOP_TIMEOUT, self.shared.tasks.wait()).await;
        }
        self.port.drain(deadline).await;
    }
}

/// A port that is dropped without a graceful stop closes at once, along with its connections.
impl Drop for PeerPort {
    fn drop(&mut self) {
        self.shared.abort.cancel();
        self.port.close();
    }
}

/// Authenticates and serves one inbound connection.
async fn accept_link(accepted: AcceptedConnection, shared: Shared) {
    let AcceptedConnection { stream, from: addr, permit, .. } = accepted;
    if let Err(e) = first_byte(&stream, FIRST_BYTE_TIMEOUT).await {
        if e.kind() == std::io::ErrorKind::TimedOut {
            permit.counts().record(Reason::NoFirstByte, &addr.ip());
        }
        return;
    }
    let io = match shared.link_auth.accept(stream).await {
        Ok(io) => io,
        Err(e) => {
            let detail = format!("{addr}: refused a peer link: {e}");
            return permit.counts().record(Reason::Unauthenticated, &detail);
        }
    };

    // The peer is authenticated, so the connection can no longer be evicted.
    permit.set(ConnState::Busy);
    let trust = shared.cas.inbound(&*io);
    let io: BoxIo = Box::new(shared.settings.tune(io, |io| socket(&**io)));
    tokio::select! {
        biased;
        () = trust.withdrawn() => {
            warn!(peer.addr = %addr, "closing a link from a peer, because its CA was removed from client_cas");
        }
        () = serve_link(io, addr, shared) => {}
    }
}

/// Serves the streams of an authenticated link until it closes, and drains it when the node leaves.
async fn serve_link(io: BoxIo, addr: SocketAddr, shared: Shared) {
    let (mut session, control) = match AgentSession::handshake(io, &shared.settings).await {
        Ok(parts) => parts,
        Err(e) => return debug!(peer.addr = %addr, error = %e, "peer link failed"),
    };
    session.join(&shared.siblings);
    let (mut control, _unread) = control.split();

    let mut draining = false;
    let mut silent_polls = 0;
    loop {
        let incoming = tokio::select! {
            incoming = session.accept() => incoming,
            () = shared.leaving.cancelled(), if !draining => {
                draining = true;
                control.finish();
                session.graceful_shutdown();
                continue;
            }
            // A peer that has vanished never acknowledges the GOAWAY.
            () = async { sleep(DRAIN_POLL_INTERVAL).await }, if draining => {
                // A live peer responds to a PING, even while a slow client holds up the end of a response.
                session.line().send(Event::Ping);
                silent_polls = if session.line().is_silent() { silent_polls + 1 } else { 0 };
                if silent_polls >= MAX_SILENT_POLLS && !session.has_streams() {
                    return;
                }
                continue;
            }
        };
        match incoming {
            Some(Ok(incoming)) => shared.spawn_stream(incoming),
            Some(Err(e)) => return debug!(peer.addr = %addr, error = %e, "peer link ended"),
            None => return,
        }
    }
}

impl Shared {
    /// Starts the task for one stream: a client's request, a resumed tunnel or a query.
    fn spawn_stream(&self, incoming: Incoming) {
        match query::query_path(&incoming.request) {
            None => self.spawn_relay(incoming),
            Some(query::RESUME_PATH) => self.spawn((self.resume_handler)(incoming)),
            Some(roster::PATH) => {
                let router = self.router.clone();
                self.spawn(async move { roster::serve(incoming, &router).await });
            }
            Some(path) => {
                let is_detour = path.starts_with(query::DETOUR_PREFIX);
                let permits =
                    if is_detour { self.detour_permits.clone() } else { self.query_permits.clone() };
                let query_handler = self.query_handler.clone();
                let abort = self.abort.clone();
                self.tasks.spawn(async move {
                    abort.run_until_cancelled(query::serve_query(incoming, &query_handler, &permits)).await;
                });
            }
        }
    }

    fn spawn_relay(&self, mut incoming: Incoming) {
        let router = self.router.clone();
        let abort = self.abort.clone();
        let last_hop = (self.last_hop)();
        let span = start_span(&mut incoming.request, &self.traces);
        self.tasks.spawn(boxed(|| async move {
            tokio::select! {
                () = relay(incoming, &router, &last_hop) => {}
                () = abort.cancelled() => {}
            }
            drop(span);
        }));
    }

    /// Runs a task until it ends or the port aborts it.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.abort.clone().run_until_cancelled_owned(task));
    }
}
