//! The upstream port's listener and its lifetime. It serves HTTP/1.1 on each connection until the handshake is over.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use piko_net::limiter::StateHandle;
use piko_net::tls::VerifiedClient;
use piko_net::{AcceptedConnection, ConnLimits, Port, Reason};
use piko_tunnel::io::Io;
use piko_tunnel::limits;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::dispatch::handle_handshake;
use super::rebalance;
use crate::cluster::Table;
use crate::events::Events;
use crate::metrics::Metrics;
use crate::route::registry::Registry;
use crate::route::target::Targets;
use crate::route::{Links, Router};
use crate::runtime::tls::Acceptor;
use crate::snapshot::Current;
use crate::upstream::control::siblings;
use crate::upstream::handshake::pacing;
use crate::upstream::inventory::Reporter;
use crate::upstream::state::{PortState, UpstreamOptions, cluster_size};

/// How long to wait for aborted tasks to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeouts of a handshake, which agents send immediately. Until it completes, a full port may evict the
/// connection.
const LIMITS: ConnLimits = ConnLimits {
    first_byte: Some(Duration::from_secs(2)),
    tls: Duration::from_secs(5),
    head: Some(limits::HANDSHAKE_TIMEOUT),
    // A connection can be idle only after a rejection.
    idle: Some(Duration::from_secs(2)),
    // `serve_handshake` derives this from the tunnel's settings.
    write: None,
    http: true,
};

/// The upstream port. Everything it started ends with [`UpstreamPort::stop`].
pub(crate) struct UpstreamPort {
    shared: Arc<PortState>,
    port: Port,
    /// The tasks that rebalance, watch the plugins and publish the cluster's size while the port is accepting.
    background: TaskTracker,
    /// The token that is canceled when the port stops accepting agents.
    accepting: CancellationToken,
}

/// The node components that the upstream port uses.
pub(crate) struct UpstreamParts {
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<Router>,
    pub(crate) table: Arc<Table>,
    pub(crate) links: Arc<Links>,
    pub(crate) targets: Arc<Targets>,
    pub(crate) snapshot: Current,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
}

impl UpstreamPort {
    /// Starts everything but the listener.
    pub(crate) fn start(port: Port, options: UpstreamOptions, parts: UpstreamParts) -> UpstreamPort {
        let UpstreamParts { registry, router, table, links, targets, snapshot, events, metrics } = parts;
        let shared = Arc::new(PortState {
            options,
            registry,
            router,
            targets,
            snapshot,
            events,
            metrics,
            abort: CancellationToken::new(),
            tasks: TaskTracker::new(),
            replaced: Reporter::new(links.clone()),
            sibling_queries: tokio::sync::Semaphore::new(siblings::MAX_QUERIES),
            links,
            cluster_size: tokio::sync::watch::Sender::new(1),
            reloads: Arc::default(),
        });
        let accepting = CancellationToken::new();
        let upstream = UpstreamPort { shared, port, background: TaskTracker::new(), accepting };
        upstream.spawn_background(table);
        upstream
    }

    fn spawn_background(&self, table: Arc<Table>) {
        let shared = &self.shared;
        let snapshot = shared.snapshot.clone();
        let reloads = shared.reloads.clone();
        let stop = self.accepting.clone();
        self.background.spawn(async move {
            stop.run_until_cancelled(reloads.watch_plugins(move || snapshot.load().plugins.current())).await;
        });

        let publish = cluster_size::publish(table, shared.cluster_size.clone());
        self.background.spawn(self.accepting.clone().run_until_cancelled_owned(publish));

        if shared.options.rebalance.threshold > 0.0 {
            self.background.spawn(rebalance::run(
                shared.options.rebalance.clone(),
                shared.options.tunnels.clone(),
                shared.registry.clone(),
                shared.links.clone(),
                self.accepting.clone(),
            ));
        }
    }

    /// Starts accepting agents on `listener`.
    pub(crate) fn listen(&self, listener: TcpListener) -> std::io::Result<()> {
        // Tunnels are few and long-lived, so assign them to workers round-robin.
        let workers = self.shared.options.workers.clone();
        let shared = self.shared.clone();
        let next_worker = move |_| workers.next().clone();
        self.port.accept(listener, &Handle::current(), next_worker, move |accepted| {
            let shared = shared.clone();
            async move {
                let abort = shared.abort.clone();
                abort.run_until_cancelled(serve_connection(accepted, shared)).await;
            }
        })
    }

    /// Returns the handle through which the proxy port passes agents to this port.
    pub(crate) fn handoff(&self) -> AgentHandoff {
        AgentHandoff { shared: self.shared.clone(), port: self.port.clone() }
    }

    /// Returns the function that applies a new snapshot to the protocols of Go agents.
    pub(crate) fn reloader(&self) -> Box<dyn Fn() + Send + Sync> {
        let reloads = self.shared.reloads.clone();
        Box::new(move || reloads.notify())
    }

    /// Stops accepting agents, and asks the connected ones to move to another node.
    pub(crate) fn drain(&self, grace: Duration) {
        self.accepting.cancel();
        self.port.close();
        self.shared.options.tunnels.drain(grace);
    }

    /// Waits until all agents have left.
    pub(crate) async fn drained(&self) {
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// Waits until no Go agent depends on this node for its requests.
    pub(crate) async fn stopped_serving(&self) {
        self.shared.options.tunnels.stopped_serving().await;
    }

    /// Closes the remaining tunnels, without waiting for a stalled worker.
    pub(crate) async fn stop(self) {
        self.accepting.cancel();
        self.shared.abort.cancel();
        self.background.close();
        self.background.wait().await;
        let deadline = Instant::now() + STOP_TIMEOUT;
        self.port.drain(deadline).await;
        let _ = tokio::time::timeout_at(deadline, self.drained()).await;
    }
}

/// A port that is dropped without a graceful stop closes at once, along with its connections.
impl Drop for UpstreamPort {
    fn drop(&mut self) {
        self.accepting.cancel();
        self.shared.abort.cancel();
        self.port.close();
    }
}

/// A handle that takes over the agents that connect through the proxy port.
#[derive(Clone)]
pub(crate) struct AgentHandoff {
    shared: Arc<PortState>,
    port: Port,
}

impl AgentHandoff {
    /// Moves a connection whose TLS handshake has not started to the upstream port, and under its limits.
    pub(crate) fn adopt(&self, accepted: AcceptedConnection, tls: Acceptor) {
        let shared = self.shared.clone();
        let worker = self.shared.options.workers.next().clone();
        self.port.adopt(accepted, &worker, move |accepted| {
            let shared = shared.clone();
            let tls = tls.clone();
            async move {
                let abort = shared.abort.clone();
                abort.run_until_cancelled(serve_handshake(accepted, &tls, shared)).await;
            }
        });
    }

    /// Returns whether the upstream port still accepts agents.
    #[cfg(feature = "simulation")]
    pub(crate) fn is_accepting(&self) -> bool {
        !self.port.tasks().is_closed()
    }

    /// Serves a connection that has no socket.
    #[cfg(feature = "simulation")]
    pub(crate) fn adopt_simulated(&self, io: impl Io, from: SocketAddr, conn_state: StateHandle) {
        // This stands in for the timeouts of `Conn`.
        let connection = tokio::time::timeout(
            LIMITS.first_byte.unwrap_or_default(),
            serve_http(io, from, None, conn_state, self.shared.clone()),
        );
        self.port.tasks().spawn(self.shared.abort.clone().run_until_cancelled_owned(connection));
    }
}

/// Reads the PROXY protocol header if a trusted load balancer sends one, and then serves the handshake.
async fn serve_connection(accepted: AcceptedConnection, shared: Arc<PortState>) {
    let is_load_balancer = {
        let snapshot = shared.snapshot.load();
        snapshot.config.upstream.proxy_protocol && snapshot.trusted_proxies.contains(accepted.from.ip())
    };
    let accepted = if is_load_balancer { accepted.read_proxy_header().await } else { Some(accepted) };
    let Some(accepted) = accepted else { return };
    serve_handshake(accepted, &shared.options.tls.clone(), shared).await;
}

/// Serves HTTP/1.1 until the connection is upgraded or rejected.
async fn serve_handshake(accepted: AcceptedConnection, tls: &Acceptor, shared: Arc<PortState>) {
    let (_, accepted_at) = accepted.permit.state();
    if !pacing::wait_for_turn(accepted_at).await {
        return accepted.permit.counts().record(Reason::SlowHead, &"too many agents are connecting at once");
    }

    let limits = ConnLimits { write: Some(shared.options.tunnel.max_outage()), ..LIMITS };
    let Some(conn) = tls.open(accepted, limits).await else { return };
    let addr = conn.from();
    let conn_state = conn.watch();
    let client = tls.client(&conn).map(Arc::new);
    serve_http(conn, addr, client, conn_state, shared).await;
}

async fn serve_http(
    conn: impl Io,
    addr: SocketAddr,
    client: Option<Arc<VerifiedClient>>,
    conn_state: StateHandle,
    shared: Arc<PortState>,
) {
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(client) = &client {
            request.extensions_mut().insert(client.clone());
        }
        let shared = shared.clone();
        let conn_state = conn_state.clone();
        async move { Ok::<_, std::convert::Infallible>(handle_handshake(request, addr, conn_state, shared).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        // `Conn` enforces this timeout.
        .header_read_timeout(None)
        .max_buf_size(limits::MAX_HANDSHAKE_HEAD)
        .serve_connection(TokioIo::new(conn), service)
        .with_upgrades();
    if let Err(e) = connection.await {
        debug!(agent.addr = %addr, error = %e, "agent connection ended before its tunnel");
    }
}
