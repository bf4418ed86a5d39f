//! The proxy port: connections of clients, each handed to Pingora's lifecycle one request after the other.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use piko_net::{AcceptedConnection, Port};
use piko_telemetry::traces::Traces;
use pingora_core::server::ShutdownWatch;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::worker_balance::WorkerLoads;
use super::{h1, h2};
use crate::downstream::conn;
use crate::metrics::Metrics;
use crate::phase::Phase;
use crate::proxy::rules::Rules;
use crate::proxy::snapshot::{Parts, PreparedConfig, SharedSnapshot, Snapshot};
use crate::route::Router;
use crate::tls::Acceptor;
use crate::workers::{self, Workers};

/// The parts of a node that the proxy port works with.
pub(crate) struct ProxyParts {
    pub(crate) tls: Acceptor,
    pub(crate) router: Arc<Router>,
    /// What decides where a request goes, shared with those who explain it.
    pub(crate) rules: Arc<ArcSwap<Rules>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) phase: watch::Receiver<Phase>,
}

/// A request that is on its way to an idle connection when the port closes has so long to come.
const IDLE_GRACE: Duration = Duration::from_millis(250);

/// Before they are cut, upgraded connections have so long to end well: a client's answer to a close frame comes within
/// a round trip.
const WEBSOCKET_CLOSE_GRACE: Duration = Duration::from_millis(500);

/// After the end of the grace, requests that did not finish have so long to be answered 503, or to be reset: no more
/// than a write of some bytes.
const ABORT_GRACE: Duration = Duration::from_millis(250);

pub(crate) struct Proxy {
    port: Port,
    /// Ends connections that have no request.
    close_idle: CancellationToken,
    /// Ends WebSockets, as well as that can be done.
    close_websockets: CancellationToken,
    /// Ends all other requests.
    abort_requests: CancellationToken,
    stop: watch::Sender<bool>,
    parts: Parts,
    shared: Mutex<SharedSnapshot>,
    /// One a worker.
    apps: Arc<[App]>,
}

impl Proxy {
    /// Serves on a listener that is already bound.
    pub(crate) fn start(
        listener: TcpListener,
        port: Port,
        prepared: PreparedConfig,
        parts: ProxyParts,
        workers: &Workers,
    ) -> std::io::Result<Proxy> {
        let ProxyParts { tls, router, rules, metrics, traces, phase } = parts;
        let (close_websockets, abort_requests) = (CancellationToken::new(), CancellationToken::new());
        let parts = Parts {
            rules,
            router,
            metrics,
            traces,
            phase,
            close_websockets: close_websockets.clone(),
            abort_requests: abort_requests.clone(),
        };
        let shared = SharedSnapshot::new(prepared, Rules::clone(&parts.rules.load()));
        let (stop, stopping) = watch::channel(false);
        let close_idle = CancellationToken::new();
        // Each worker takes connections from the same socket, and keeps those it took, unless it has too many.
        let loads = WorkerLoads::new(workers);
        let app = |_| App {
            snapshot: ArcSwap::from_pointee(shared.snapshot(&parts)),
            // Of this worker: its connections wait for it in a list of their own.
            close_idle: close_idle.child_token(),
            tls: tls.clone(),
            stopping: stopping.clone(),
            phase: parts.phase.clone(),
            port: port.clone(),
        };
        let apps: Arc<[App]> = workers.all().map(app).collect();
        for (index, worker) in workers.all().enumerate() {
            let (loads, apps) = (loads.clone(), apps.clone());
            port.accept(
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
        let shared = Mutex::new(shared);
        Ok(Proxy { port, close_idle, close_websockets, abort_requests, stop, parts, shared, apps })
    }

    /// Serves by another configuration from the next request on, also on connections that are open. Those keep the
    /// limits of connections that they began with.
    pub(crate) fn reload(&self, prepared: PreparedConfig) {
        let mut shared = self.shared.lock();
        *shared = shared.reloaded(prepared, &self.parts);
        self.apps.iter().for_each(|app| app.snapshot.store(Arc::new(shared.snapshot(&self.parts))));
    }

    /// Stops accepting, lets requests in flight finish until the deadline, then cuts the rest. Returns how many
    /// connections were cut. HTTP/2 clients are told to open no more streams, and idle HTTP/1 connections close
    /// after a moment. WebSockets are told that the node goes away just before the end.
    pub(crate) async fn stop(self, grace: Duration) -> usize {
        let deadline = Instant::now() + grace;
        self.port.close();
        self.stop.send_replace(true);
        let idle_deadline = deadline.min(Instant::now() + IDLE_GRACE);
        if timeout_at(idle_deadline, self.port.tasks().wait()).await.is_err() {
            self.close_idle.cancel();
        }
        let close_websockets = Instant::now() + deadline.saturating_duration_since(Instant::now() + WEBSOCKET_CLOSE_GRACE);
        if timeout_at(close_websockets, self.port.tasks().wait()).await.is_err() {
            self.close_websockets.cancel();
        }
        if timeout_at(deadline, self.port.tasks().wait()).await.is_ok() {
            return 0;
        }
        let aborted = self.port.tasks().len();
        self.abort_requests.cancel();
        self.port.drain(Instant::now() + ABORT_GRACE).await.max(aborted)
    }
}

/// Serves the connections of one worker: tells the versions of HTTP apart, and gives each request to Pingora's
/// lifecycle.
struct App {
    /// What this worker serves by.
    snapshot: ArcSwap<Snapshot>,
    close_idle: CancellationToken,
    tls: Acceptor,
    stopping: ShutdownWatch,
    phase: watch::Receiver<Phase>,
    port: Port,
}

impl App {
    async fn serve(&self, accepted: AcceptedConnection) {
        let (limits, expects_proxy_header) = {
            let snapshot = self.snapshot.load();
            (snapshot.connections, snapshot.proxy_protocol_sources.contains(accepted.from.ip()))
        };
        // Boxed, as below.
        let accepted =
            if expects_proxy_header { Box::pin(accepted.read_proxy_header()).await } else { Some(accepted) };
        let Some(accepted) = accepted else { return };
        let Some(mut conn) = self.tls.open(accepted, limits).await else { return };
        let http2 = match conn::negotiated_http2(&conn) {
            Some(negotiated) => negotiated,
            None => tokio::select! {
                biased;
                detected = conn.speaks_http2() => detected,
                () = self.close_idle.cancelled() => return,
            },
        };
        // Boxed: each has room for what the other does not need, and a silent client needs neither.
        if http2 {
            let tasks = self.port.tasks().clone();
            Box::pin(h2::serve(conn, tasks, &self.snapshot, &self.stopping, self.phase.clone())).await;
        } else {
            Box::pin(h1::serve(conn, &self.snapshot, &self.stopping, &self.close_idle)).await;
        }
    }
}
