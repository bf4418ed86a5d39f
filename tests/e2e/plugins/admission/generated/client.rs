//! A client for generated requests, over HTTP/1.1 or HTTP/2.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use piko_test_support::client::{Error, HttpResponse};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::fields::CLIENT_TRAILERS;
use super::request::{Body, Request};

pub(super) const SHORT_BODY: &[u8] = b"a short body";

pub(super) type Headers = Vec<(String, String)>;

/// Sends the request with some more headers.
pub(super) async fn send(
    proxy: SocketAddr,
    request: &Request,
    mut more: Headers,
) -> Result<HttpResponse, Error> {
    let body = match request.body {
        Body::None => Empty::new().boxed(),
        Body::Short => Full::new(Bytes::from_static(SHORT_BODY)).boxed(),
        Body::WithTrailers => {
            more.push(("trailer".to_owned(), CLIENT_TRAILERS.map(|(name, _)| name).join(",")));
            let trailers = CLIENT_TRAILERS
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
            let frames = [
                Frame::data(Bytes::from_static(SHORT_BODY)),
                Frame::trailers(HeaderMap::from_iter(trailers)),
            ];
            StreamBody::new(futures_util::stream::iter(frames.map(Ok))).boxed()
        }
    };
    send_with_body(proxy, request, more, body).await
}

pub(super) async fn send_with_body(
    proxy: SocketAddr,
    request: &Request,
    more: Headers,
    body: BoxBody<Bytes, Infallible>,
) -> Result<HttpResponse, Error> {
    let url: http::Uri = request.url().parse()?;
    let mut head = http::Request::builder().method(if request.body == Body::None { "GET" } else { "POST" });
    for (name, value) in request.headers().into_iter().chain(more) {
        head = head.header(name, value);
    }
    let stream = TcpStream::connect(proxy).await?;
    stream.set_nodelay(true)?;
    let stream = TokioIo::new(stream);
    let _connection;
    let response = if request.is_http2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        sender.send_request(head.uri(url).body(body)?).await?
    } else {
        let (mut sender, connection) = http1::handshake(stream).await?;
        _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let head = head.uri(url.path_and_query().unwrap().as_str()).header("host", url.host().unwrap());
        sender.send_request(head.body(body)?).await?
    };
    let (head, body) = response.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(HttpResponse { status: head.status.as_u16(), headers: head.headers, body })
}
