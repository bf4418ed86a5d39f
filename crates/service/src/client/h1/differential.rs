//! A differential test of the HTTP/1 client against hyper's, on mutations of the fuzz seeds.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use piko_wire::framing::content_length;
use piko_wire::headers::strip_trailers;

use crate::client::head::normalize;
use crate::fuzz::{ReadResponse, Script, read_response};
use crate::limits::MAX_HEADERS;

/// Reads a response with hyper, and applies the agent's header rules. `reusable` is always false.
fn read_with_hyper(method: &Method, input: &[u8]) -> Option<ReadResponse> {
    exchange(method, input, async |informational, response| {
        let (mut parts, body) = response.into_parts();
        // hyper removes a length beside a transfer coding, which the agent's rules need.
        if parts.headers.contains_key(header::TRANSFER_ENCODING) {
            for length in headers_without_coding(input).get_all(header::CONTENT_LENGTH) {
                parts.headers.append(header::CONTENT_LENGTH, length.clone());
            }
        }
        let has_coding = parts.headers.contains_key(header::TRANSFER_ENCODING) && !body.is_end_stream();
        if parts.status != StatusCode::SWITCHING_PROTOCOLS {
            normalize(&mut parts).ok()?;
        }
        let mut body = body.collect().await.ok().map(|body| {
            let mut trailers = body.trailers().cloned().unwrap_or_default();
            strip_trailers(&mut trailers);
            (body.to_bytes().to_vec(), trailers)
        });
        // hyper reads a body with the identity coding to the end of the connection, even if it has a length.
        if has_coding && let Some(length) = content_length(&parts.headers).unwrap() {
            body = body.and_then(|(data, trailers)| Some((data.get(..length as usize)?.to_vec(), trailers)));
        }
        Some(ReadResponse {
            informational,
            status: parts.status,
            headers: parts.headers,
            body,
            reusable: false,
        })
    })
}

/// Returns the headers that hyper reads once `Transfer-Encoding` has been renamed.
fn headers_without_coding(input: &[u8]) -> HeaderMap {
    const NAME: &[u8] = b"transfer-encoding";
    let mut renamed = input.to_vec();
    for (at, _) in input.windows(NAME.len()).enumerate().filter(|(_, text)| text.eq_ignore_ascii_case(NAME)) {
        renamed[at] = b'x';
    }
    exchange(&Method::HEAD, &renamed, async |_, response| Some(response.headers().clone())).unwrap()
}

/// Runs hyper's connection until `read` has finished with the informational statuses and the final response.
fn exchange<T>(
    method: &Method,
    input: &[u8],
    read: impl AsyncFnOnce(Vec<StatusCode>, Response<Incoming>) -> Option<T>,
) -> Option<T> {
    let mut builder = Builder::new();
    builder.max_headers(MAX_HEADERS).ignore_invalid_headers_in_responses(true);
    builder.allow_obsolete_multiline_headers_in_responses(true);
    let handshake = builder.handshake(TokioIo::new(Script::new(input, usize::MAX)));
    let (mut sender, connection) = handshake.now_or_never().unwrap().unwrap();
    let mut request = Request::builder().method(method).body(Empty::<Bytes>::new()).unwrap();
    let informational = Arc::new(Mutex::new(Vec::new()));
    let seen = informational.clone();
    hyper::ext::on_informational(&mut request, move |head| seen.lock().push(head.status()));
    let response = sender.send_request(request);
    let mut reading = pin!(async {
        let response = response.await.ok()?;
        let informational = informational.lock().clone();
        read(informational, response).await
    });
    let mut connection = connection.fuse();
    let cx = &mut Context::from_waker(Waker::noop());
    loop {
        let _ = Pin::new(&mut connection).poll(cx);
        if let Poll::Ready(response) = reading.as_mut().poll(cx) {
            return response;
        }
    }
}

fn compare(method: &Method, input: &[u8]) {
    let ours = read_response(method, input, usize::MAX);
    let (ours, mut hypers) = match (ours, read_with_hyper(method, input)) {
        (Some(ours), Some(hypers)) => (ours, hypers),
        (ours, hypers) => return assert_eq!(ours, hypers, "{method}"),
    };
    let contains = |text: &[u8]| input.windows(text.len()).any(|window| window.eq_ignore_ascii_case(text));
    // hyper accepts control characters in chunk extensions, and a bare LF in trailers.
    let is_control = |at: usize| match input[at] {
        b'\n' => !input[..at].ends_with(b"\r"),
        byte => byte.is_ascii_control() && !b"\t\r".contains(&byte),
    };
    if ours.body.is_none() && contains(b"chunked") && (0..input.len()).any(is_control) {
        hypers.body = None;
    }
    // The headers of a 101 are normalized later.
    if ours.status == StatusCode::SWITCHING_PROTOCOLS {
        hypers.headers = ours.headers.clone();
    }
    assert_eq!(ReadResponse { reusable: false, ..ours }, hypers, "{method}");
}

#[test]
fn responses_mean_the_same_as_to_hyper() {
    piko_test_mutate::run("service_response", |input| {
        compare(&Method::GET, input);
        compare(&Method::HEAD, input);
    });
}

#[test]
fn only_a_persistent_connection_with_unambiguous_framing_is_reusable() {
    for (response, reusable) in [
        ("1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true),
        ("1.1 200 OK\r\ncontent-length: 2\r\n\r\nok!", false),
        ("1.1 200 OK\r\ncontent-length: 2\r\n\r\no", false),
        ("1.1 200 OK\r\n\r\nok", false),
        ("1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\nx: y\r\n\r\n", true),
        ("1.1 200 OK\r\ntransfer-encoding: chunked\r\ncontent-length: 5\r\n\r\n0\r\n\r\n", false),
        ("1.1 200 OK\r\ntransfer-encoding: identity\r\ncontent-length: 2\r\n\r\nok", false),
        ("1.1 204 OK\r\nconnection: a, Close\r\nconnection: keep-alive\r\n\r\n", false),
        ("1.0 204 OK\r\n\r\n", false),
        ("1.0 204 OK\r\nconnection: Keep-Alive\r\n\r\n", true),
        ("1.0 204 OK\r\nconnection: a, keep-alive\r\n\r\n", true),
        ("1.1 101 OK\r\n\r\n", false),
    ] {
        let read = read_response(&Method::GET, format!("HTTP/{response}").as_bytes(), usize::MAX);
        assert_eq!(read.unwrap().reusable, reusable, "{response:?}");
    }
}
