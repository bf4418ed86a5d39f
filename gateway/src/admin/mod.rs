//! The admin port: health checks, metrics, status API, events, admin commands and the cluster page.

mod access;
mod control;
mod events;
mod explainer;
mod message;
mod overview;
mod page;
mod remote;
mod routes;
mod state;
mod status;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use piko_net::limiter::ConnState;
use piko_net::tls::VerifiedClient;
use piko_net::{Conn, ConnLimits, Placement, Port, Reason};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::runtime::recheck::Holder;
use crate::runtime::tls::Acceptor;
use crate::withdrawal::Credentials;
pub(crate) use explainer::Explainer;
pub(crate) use routes::handle_peer_request;
pub use state::command::{AdminCommand, ReloadReport, ReloadResult};
pub(crate) use state::command::{ReloadEffects, channel};
pub(crate) use state::hosts::Hosts;
pub(crate) use state::rates::History;
pub(crate) use state::{State, Subscribers};

/// Short timeouts, because admin clients send and read promptly.
const LIMITS: ConnLimits = ConnLimits {
    first_byte: None,
    tls: Duration::from_secs(5),
    head: Some(Duration::from_secs(10)),
    // Longer than most scrape intervals.
    idle: Some(Duration::from_secs(75)),
    write: Some(Duration::from_secs(5)),
    http: true,
};
/// Maximum request head size in bytes, ample for a token. Larger requests receive 431.
const MAX_HEAD: usize = 32 << 10;
/// Maximum connection lifetime, after which it is closed gracefully.
const LIFETIME: Duration = Duration::from_secs(600);
/// Time for in-flight responses to finish on shutdown or at the end of a connection's lifetime.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A running admin port. Its connections end with [`Admin::stop`].
pub(crate) struct Admin {
    port: Port,
    stop: CancellationToken,
}

impl Admin {
    /// Serves on the current runtime, so that stalled workers do not affect the admin port.
    pub(crate) fn start(
        listener: TcpListener,
        port: Port,
        tls: Acceptor,
        state: Arc<State>,
    ) -> io::Result<Admin> {
        let admin = Admin { port, stop: CancellationToken::new() };
        let stop = admin.stop.clone();
        admin.port.accept(listener, &Handle::current(), Placement::here, move |accepted| {
            let tls = tls.clone();
            let state = state.clone();
            let stop = stop.clone();
            async move {
                if let Some(accepted) = accepted.skip_proxy_header().await
                    && let Some(conn) = tls.open(accepted, LIMITS).await
                {
                    let client = tls.client(&conn);
                    serve(conn, client, state, stop).await;
                }
            }
        })?;
        Ok(admin)
    }

    /// Finishes in-flight responses and stops.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.port.drain(Instant::now() + STOP_TIMEOUT).await;
    }
}

/// A port that is dropped without a graceful stop closes at once, along with its connections.
impl Drop for Admin {
    fn drop(&mut self) {
        self.stop.cancel();
        self.port.close();
        self.port.abort();
    }
}

async fn serve(conn: Conn, client: Option<VerifiedClient>, state: Arc<State>, stop: CancellationToken) {
    let probes_only = conn.permit().is_reserve();
    let watch = conn.watch();
    let counts = conn.permit().counts().clone();
    let stop_streams = stop.child_token();
    let service = service_fn(|request| {
        let state = state.clone();
        let watch = watch.clone();
        let stop = stop_streams.clone();
        async move {
            // A read-only request stays evictable. Otherwise clients that queue for `/metrics` could hold every
            // connection, and probes would be refused.
            watch.set(if request.method().is_safe() { ConnState::Idle } else { ConnState::Busy });
            let response = routes::handle(request, &state, probes_only, &stop).await;
            // From here on, a client that does not read may be evicted: see `Limiter`. Event streams have their own
            // limit.
            watch.set(if events::event_stream::is_stream(&response) {
                ConnState::Busy
            } else {
                ConnState::Idle
            });
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        // `Conn` enforces this timeout.
        .header_read_timeout(None)
        .max_buf_size(MAX_HEAD)
        .serve_connection(TokioIo::new(conn), service);
    tokio::pin!(connection);
    let credentials = Credentials::new(Holder::Operator, None, client.as_ref());
    tokio::select! {
        // Client disconnects are not worth logging.
        _ = &mut connection => return,
        () = sleep(LIFETIME) => counts.record(Reason::Lifetime, &""),
        () = stop.cancelled() => {}
        // A response in flight may finish, because it may be that of the reload that has removed the CA.
        _ = credentials.withdrawn(&state.snapshot, &state.revocations.local), if client.is_some() => stop_streams.cancel(),
    }
    connection.as_mut().graceful_shutdown();
    let _ = timeout(STOP_TIMEOUT, connection).await;
}
