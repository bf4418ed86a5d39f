//! The plain HTTP port (`proxy.redirect_bind_addr`), which redirects to HTTPS and serves `http-01` challenges.

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use piko_net::{AcceptedConnection, Conn, ConnLimits, Counts, LimiterConfig, Placement, Port, Rejections};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::challenges::Challenges;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// A connection carries one short exchange, so few are open at once. When the port is full, idle ones are evicted.
const CONNECTIONS: LimiterConfig = LimiterConfig { max: 256, address_share: 0.25, reserve: 0 };
/// Maximum connection lifetime.
const LIFETIME: Duration = Duration::from_secs(10);
const LIMITS: ConnLimits =
    ConnLimits { first_byte: None, tls: LIFETIME, head: None, idle: None, write: None, http: true };
/// Maximum request head size in bytes. Larger requests receive 431.
const MAX_HEAD: usize = 64 << 10;

pub(super) struct Redirect {
    pub(super) https_port: AtomicU16,
    pub(super) challenges: ArcSwapOption<Challenges>,
}

impl Redirect {
    /// Starts to accept connections. The returned future closes the port after `stop`.
    pub(super) fn start(
        self: Arc<Self>,
        listener: TcpListener,
        stop: CancellationToken,
    ) -> io::Result<impl Future<Output = ()> + Send + 'static> {
        let port = Port::new(CONNECTIONS, Arc::new(Counts::new("redirect")), Rejections::default());
        port.accept(listener, &Handle::current(), Placement::here, move |accepted| {
            let redirect = self.clone();
            async move {
                let _ = timeout(LIFETIME, redirect.serve(accepted)).await;
            }
        })?;
        Ok(async move {
            stop.cancelled().await;
            port.drain(Instant::now()).await;
        })
    }

    async fn serve(self: Arc<Self>, accepted: AcceptedConnection) {
        let Some(accepted) = accepted.skip_proxy_header().await else { return };
        let Some(conn) = Conn::open(accepted, None, LIMITS).await else { return };
        let service = service_fn(move |request: Request<Incoming>| {
            std::future::ready(Ok::<_, Infallible>(self.respond(&request)))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .header_read_timeout(None)
            .max_buf_size(MAX_HEAD)
            .serve_connection(TokioIo::new(conn), service);
        // Client errors are not worth logging.
        let _ = connection.await;
    }

    fn respond<B>(&self, request: &Request<B>) -> Response<Full<Bytes>> {
        let Some(host) = host(request) else {
            return text(StatusCode::BAD_REQUEST, "missing or invalid Host header\n".into());
        };
        // Other tokens are redirected, because a service may run its own ACME client.
        if let Some(token) = request.uri().path().strip_prefix(CHALLENGE_PATH)
            && let Some(challenges) = &*self.challenges.load()
            && let Some(body) = challenges.http_response(host.trim_end_matches('.'), token)
        {
            return text(StatusCode::OK, body);
        }
        let target = request.uri().path_and_query().map(|target| target.as_str());
        let target = target.filter(|target| target.starts_with('/')).unwrap_or("/");
        let location = match self.https_port.load(Relaxed) {
            443 => format!("https://{host}{target}"),
            port => format!("https://{host}:{port}{target}"),
        };
        let Ok(location) = HeaderValue::try_from(location) else {
            return text(StatusCode::BAD_REQUEST, "invalid request target\n".into());
        };
        let mut response = text(StatusCode::PERMANENT_REDIRECT, String::new());
        response.headers_mut().insert(header::LOCATION, location);
        response
    }
}

/// The request's host in lowercase, without a port.
fn host<B>(request: &Request<B>) -> Option<String> {
    let authority = match request.uri().authority() {
        Some(authority) => authority.clone(),
        None => Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok()?,
    };
    let is_valid = !authority.host().is_empty() && !authority.as_str().contains('@');
    is_valid.then(|| authority.host().to_ascii_lowercase())
}

fn text(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn redirects_keep_the_host_and_target_and_replace_the_port() {
        let respond = |port, host: &str| {
            let request = Request::get("/a?b=c").header(header::HOST, host).body(()).unwrap();
            Redirect { https_port: AtomicU16::new(port), challenges: ArcSwapOption::empty() }
                .respond(&request)
        };
        assert_eq!(respond(443, "example.com:80").headers()[header::LOCATION], "https://example.com/a?b=c");
        assert_eq!(respond(8443, "[::1]:80").headers()[header::LOCATION], "https://[::1]:8443/a?b=c");
        assert_eq!(respond(443, "a@example.com").status(), StatusCode::BAD_REQUEST);
    }
}
