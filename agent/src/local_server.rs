//! A small HTTP/1.1 server for the agent's metrics and inspector ports.

use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use piko_net::limiter::ConnState;
use piko_net::{Conn, ConnLimits, Counts, LimiterConfig, Placement, Port, Rejections};
use tokio::runtime::Handle;

/// Scrapers and browser tabs need few connections. When the port is full, a new connection evicts the longest idle one.
const CONNECTION_LIMIT: LimiterConfig = LimiterConfig { max: 64, address_share: 1.0, reserve: 0 };
/// The timeouts are short, since legitimate clients send their request and read the response promptly.
const LIMITS: ConnLimits = ConnLimits {
    first_byte: None,
    tls: Duration::from_secs(5),
    head: Some(Duration::from_secs(10)),
    // This is longer than typical scrape intervals.
    idle: Some(Duration::from_secs(75)),
    write: Some(Duration::from_secs(5)),
    http: true,
};
/// The maximum size of a request head, in bytes. Larger ones get a 431.
const MAX_HEAD: usize = 32 << 10;

/// A running server. Dropping it closes the port and its connections.
pub(crate) struct LocalServer(Port);

impl Drop for LocalServer {
    fn drop(&mut self) {
        self.0.close();
        self.0.abort();
    }
}

/// Serves `listener` with `handler` until the result is dropped.
///
/// # Errors
/// Fails if the listener cannot be registered with the runtime.
pub(crate) fn serve<F, A>(
    listener: TcpListener,
    name: &'static str,
    handler: F,
) -> std::io::Result<LocalServer>
where
    F: Fn(Request<Incoming>) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Response<Full<Bytes>>> + Send,
{
    let port = Port::new(CONNECTION_LIMIT, Arc::new(Counts::new(name)), Rejections::default());
    port.accept(listener, &Handle::current(), Placement::here, move |accepted| {
        let handler = handler.clone();
        async move {
            let Some(conn) = Conn::open(accepted, None, LIMITS).await else { return };
            let watch = conn.watch();
            let watch = &watch;
            let handler = &handler;
            let service = service_fn(move |request| async move {
                watch.set(ConnState::Busy);
                let response = handler(request).await;
                watch.set(ConnState::Idle);
                Ok::<_, Infallible>(response)
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                // `Conn` enforces this timeout.
                .header_read_timeout(None)
                .max_buf_size(MAX_HEAD)
                .serve_connection(TokioIo::new(conn), service);
            // Client disconnects are not worth logging.
            let _ = connection.await;
        }
    })?;
    Ok(LocalServer(port))
}
