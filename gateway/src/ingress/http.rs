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
const QUIET: Duration = Duration::from_millis(250);

/// Before they are cut, upgraded connections have so long to end well: a client's answer to a close frame comes within
/// a round trip.
const FAREWELL: Duration = Duration::from_millis(500);

/// After the end of the grace, requests that did not finish have so long to be answered 503, or to be reset: no more
/// than a write of some bytes.
const LAST_WORD: Duration = Duration::from_millis(250);

pub(crate) struct Proxy {
    port: Port,
    /// Ends connections that have no request.
    idle_end: CancellationToken,
    /// Ends WebSockets, as well as that can be done.
    close_websockets: CancellationToken,
    /// Ends all other requests.
    abort_requests: CancellationToken,
    stop: watch::Sender<bool>,
    parts: Parts,
    made: Mutex<SharedSnapshot>,
    /// One a worker.
    apps: Arc<[App]>,
}

impl Proxy {
    /// Serves on a listener that is already bound.
    pub(crate) fn start(
        listener: TcpListener,
        port: Port,
        fresh: PreparedConfig,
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
        let made = SharedSnapshot::new(fresh, Rules::clone(&parts.rules.load()));
        let (stop, stopping) = watch::channel(false);
        let idle_end = CancellationToken::new();
        // Each worker takes connections from the same socket, and keeps those it took, unless it has too many.
        let evenly = WorkerLoads::new(workers);
        let app = |_| App {
            snapshot: ArcSwap::from_pointee(made.snapshot(&parts)),
            // Of this worker: its connections wait for it in a list of their own.
            idle_end: idle_end.child_token(),
            tls: tls.clone(),
            stopping: stopping.clone(),
            phase: parts.phase.clone(),
            port: port.clone(),
        };
        let apps: Arc<[App]> = workers.all().map(app).collect();
        for (index, worker) in workers.all().enumerate() {
            let (evenly, apps) = (evenly.clone(), apps.clone());
            port.accept(
                listener.try_clone()?,
                worker,
                move |_| evenly.seat(index),
                move |accepted| {
                    let apps = apps.clone();
                    async move {
                        let here = workers::current().and_then(|worker| apps.get(worker));
                        if let Some(app) = here {
                            app.serve(accepted).await;
                        }
                    }
                },
            )?;
        }
        let made = Mutex::new(made);
        Ok(Proxy { port, idle_end, close_websockets, abort_requests, stop, parts, made, apps })
    }

    /// Serves by another configuration from the next request on, also on connections that are open. Those keep the
    /// limits of connections that they began with.
    pub(crate) fn reload(&self, fresh: PreparedConfig) {
        let mut made = self.made.lock();
        *made = made.reloaded(fresh, &self.parts);
        self.apps.iter().for_each(|app| app.snapshot.store(Arc::new(made.snapshot(&self.parts))));
    }

    /// Stops accepting, lets requests in flight finish until the deadline, then cuts the rest. Returns how many
    /// connections were cut. HTTP/2 clients are told to open no more streams, and idle HTTP/1 connections close
    /// after a moment. WebSockets are told that the node goes away just before the end.
    pub(crate) async fn stop(self, within: Duration) -> usize {
        let deadline = Instant::now() + within;
        self.port.close();
        self.stop.send_replace(true);
        let quiet = deadline.min(Instant::now() + QUIET);
        if timeout_at(quiet, self.port.tasks().wait()).await.is_err() {
            self.idle_end.cancel();
        }
        let close_websockets = Instant::now() + deadline.saturating_duration_since(Instant::now() + FAREWELL);
        if timeout_at(close_websockets, self.port.tasks().wait()).await.is_err() {
            self.close_websockets.cancel();
        }
        if timeout_at(deadline, self.port.tasks().wait()).await.is_ok() {
            return 0;
        }
        let cut = self.port.tasks().len();
        self.abort_requests.cancel();
        self.port.drain(Instant::now() + LAST_WORD).await.max(cut)
    }
}

/// Serves the connections of one worker: tells the versions of HTTP apart, and gives each request to Pingora's
/// lifecycle.
struct App {
    /// What this worker serves by.
    snapshot: ArcSwap<Snapshot>,
    idle_end: CancellationToken,
    tls: Acceptor,
    stopping: ShutdownWatch,
    phase: watch::Receiver<Phase>,
    port: Port,
}

impl App {
    async fn serve(&self, accepted: AcceptedConnection) {
        let (limits, is_balancer) = {
            let snapshot = self.snapshot.load();
            (snapshot.connections, snapshot.balancers.contains(accepted.from.ip()))
        };
        // Boxed, as below.
        let accepted =
            if is_balancer { Box::pin(accepted.read_proxy_header()).await } else { Some(accepted) };
        let Some(accepted) = accepted else { return };
        let Some(mut conn) = self.tls.open(accepted, limits).await else { return };
        let http2 = match conn::chose_http2(&conn) {
            Some(chosen) => chosen,
            None => tokio::select! {
                biased;
                spoken = conn.speaks_http2() => spoken,
                () = self.idle_end.cancelled() => return,
            },
        };
        // Boxed: each has room for what the other does not need, and a silent client needs neither.
        if http2 {
            let tasks = self.port.tasks().clone();
            Box::pin(h2::serve(conn, tasks, &self.snapshot, &self.stopping, self.phase.clone())).await;
        } else {
            Box::pin(h1::serve(conn, &self.snapshot, &self.stopping, &self.idle_end)).await;
        }
    }
}
