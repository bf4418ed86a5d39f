//! Minimal HTTP client that opens one connection per request and buffers the response.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// Timeout for a whole request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Idle time after which a raw response is considered complete.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// A buffered response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// Status code.
    pub status: u16,
    /// Response headers.
    pub headers: HeaderMap,
    /// Complete body.
    pub body: Bytes,
}

impl HttpResponse {
    /// A header as text; empty if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Any client error.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Sends a `GET` over HTTP/1.1.
pub async fn get(addr: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Result<HttpResponse, Error> {
    send(addr, "GET", path, headers, Bytes::new()).await
}

/// Sends an HTTP/1.1 request with a body of known length.
pub async fn send(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Bytes,
) -> Result<HttpResponse, Error> {
    let exchange = async {
        let stream = TcpStream::connect(addr).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let mut request = Request::builder().method(method).uri(path);
        if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
            request = request.header("host", addr.to_string());
        }
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let exchange = async {
            let response = sender.send_request(request.body(Full::new(body))?).await?;
            let (parts, body) = response.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok(HttpResponse { status: parts.status.as_u16(), headers: parts.headers, body })
        };
        tokio::pin!(connection);
        tokio::pin!(exchange);
        tokio::select! {
            response = &mut exchange => response,
            ended = &mut connection => {
                ended?;
                exchange.await
            }
        }
    };
    tokio::time::timeout(REQUEST_TIMEOUT, exchange).await?
}

/// Sends raw bytes and reads until the peer closes, or until a started response is idle for `IDLE_TIMEOUT`.
pub async fn raw(addr: SocketAddr, bytes: &[u8]) -> Result<String, Error> {
    let mut stream = TcpStream::connect(addr).await?;
    stream.write_all(bytes).await?;
    let mut response = Vec::new();
    let mut chunk = vec![0; 65_536];
    loop {
        let limit = if response.is_empty() { REQUEST_TIMEOUT } else { IDLE_TIMEOUT };
        match tokio::time::timeout(limit, stream.read(&mut chunk)).await {
            Ok(Ok(n @ 1..)) => response.extend_from_slice(&chunk[..n]),
            _ => break,
        }
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// `GET` over HTTP/2 with prior knowledge, to the host in `url`.
pub async fn get_h2(addr: SocketAddr, url: &str, headers: &[(&str, &str)]) -> Result<HttpResponse, Error> {
    let mut request = Request::get(url);
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    send_h2(addr, request.body(())?, None).await
}

/// Sends a request over HTTP/2. Response trailers are merged into the headers.
pub async fn send_h2(
    addr: SocketAddr,
    request: Request<()>,
    body: Option<Bytes>,
) -> Result<HttpResponse, Error> {
    let exchange = async {
        let stream = TcpStream::connect(addr).await?;
        let (sender, connection) = h2::client::handshake(stream).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let (response, mut stream) = sender.ready().await?.send_request(request, body.is_none())?;
        if let Some(body) = body {
            stream.send_data(body, true)?;
        }
        let (mut parts, mut stream) = response.await?.into_parts();
        let mut body = Vec::new();
        while let Some(data) = stream.data().await {
            let data = data?;
            stream.flow_control().release_capacity(data.len())?;
            body.extend_from_slice(&data);
        }
        parts.headers.extend(stream.trailers().await?.unwrap_or_default());
        Ok(HttpResponse { status: parts.status.as_u16(), headers: parts.headers, body: body.into() })
    };
    tokio::time::timeout(REQUEST_TIMEOUT, exchange).await?
}
