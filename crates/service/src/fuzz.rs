//! Fuzz targets, run by the tests below and by `make fuzz` (tests/fuzz). For any request from a tunnel, the service
//! must read exactly one request, with the intended body. Any response must have one meaning.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body::Frame;
use parking_lot::Mutex;
use piko_tunnel::stream::receive::ReceiveError;
use piko_wire::framing::Framing;
use piko_wire::headers;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::client::body::Body;
use crate::client::h1::H1Connection;
use crate::client::request::{ServiceRequest, StreamState, expects_body};

/// The maximum body size, in bytes.
const MAX_BODY: usize = 4096;

/// Checks that an independent parser, httparse, reads the bytes sent to a service as exactly one request with the same
/// method, path, headers and body.
///
/// The input consists of `METHOD target [ended]`, one header per line, an empty line, and then the body.
pub fn service_request(input: &[u8]) {
    let (head, body) = match input.windows(2).position(|pair| pair == b"\n\n") {
        Some(at) => (&input[..at], &input[at + 2..]),
        None => (input, &input[input.len()..]),
    };
    let body = Bytes::copy_from_slice(&body[..body.len().min(MAX_BODY)]);
    let Some((request, ended)) = request(head) else { return };
    let stream = if ended { StreamState::Ended } else { StreamState::Open };
    let Ok(head) = ServiceRequest::parse(request.into_parts().0, stream) else { return };

    let declares_zero =
        head.framing == Framing::Absent && head.upgrade.is_none() && expects_body(&head.method);
    let framing = if declares_zero { Framing::Length(0) } else { head.framing };
    // A body that does not match its declared length closes the connection; the pool's tests cover that.
    let body = match framing {
        Framing::Absent => Bytes::new(),
        Framing::Length(length) if length <= MAX_BODY as u64 => vec![b'G'; length as usize].into(),
        Framing::Length(_) => return,
        Framing::Open => body,
    };
    let written = write_request(&head, body.clone());
    check_request(&written, &head, framing, &body);
}

/// Returns the bytes that a service receives for a request.
fn write_request(head: &ServiceRequest, body: Bytes) -> Vec<u8> {
    let service = Script::new(b"", 1);
    let written = service.written.clone();
    let mut conn = H1Connection::new(Box::new(service));
    let host = Authority::from_static("service:1");
    // The exchange fails, because this service closes without a response.
    let _ = complete(conn.exchange((head, &host), Body::streaming(Chunks(body)), &|_, _| {}));
    std::mem::take(&mut *written.lock())
}

/// Asserts that httparse reads `bytes` as exactly this request.
fn check_request(bytes: &[u8], head: &ServiceRequest, framing: Framing, body: &[u8]) {
    let mut headers = [httparse::EMPTY_HEADER; 256];
    let mut parsed = httparse::Request::new(&mut headers);
    let length = match parsed.parse(bytes) {
        Ok(httparse::Status::Complete(length)) => length,
        other => panic!("httparse found no request, {other:?}: {}", bytes.escape_ascii()),
    };
    let target = Uri::from(head.path.clone()).to_string();
    assert_eq!(parsed.method, Some(head.method.as_str()));
    assert_eq!(parsed.path, Some(target.as_str()));

    let values = |name: &str| -> Vec<&[u8]> {
        let named = parsed.headers.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
        named.map(|field| field.value).collect()
    };
    assert_eq!(values("host").len(), 1, "{}", bytes.escape_ascii());
    for private in &headers::PRIVATE {
        assert!(values(private.as_str()).is_empty(), "{private}");
    }
    let upgrade = head.upgrade.is_some();
    let connection = values("connection");
    assert!(if upgrade { connection == [b"Upgrade"] } else { connection.is_empty() });
    assert_eq!(values("upgrade").len(), usize::from(upgrade));

    let lengths = values("content-length");
    let codings = values("transfer-encoding");
    let rest = &bytes[length..];
    match framing {
        Framing::Open => {
            assert!(lengths.is_empty() && codings == [b"chunked"], "{}", bytes.escape_ascii());
            assert_eq!(decode_chunked(rest).as_deref(), Some(body), "{}", bytes.escape_ascii());
        }
        Framing::Length(length) => {
            assert!(codings.is_empty() && lengths == [length.to_string().as_bytes()]);
            assert_eq!(rest, body);
        }
        Framing::Absent => {
            assert!(codings.is_empty() && lengths.iter().all(|length| *length == b"0"));
            assert!(rest.is_empty(), "{}", bytes.escape_ascii());
        }
    }
}

/// Checks that the bytes from a service mean the same however they are split into reads, and that no framing,
/// hop-by-hop or private header remains except one `Content-Length`, which matches the body.
pub fn service_response(input: &[u8]) {
    for method in [Method::GET, Method::HEAD] {
        let whole = read_response(&method, input, usize::MAX);
        for step in [1, 7] {
            let mut split = read_response(&method, input, step);
            // Bytes after the response prevent reuse only if they arrive with it. The next request finds later ones.
            if let (Some(split), Some(whole)) = (&mut split, &whole) {
                split.reusable &= whole.reusable;
            }
            assert_eq!(split, whole, "{method} in reads of {step}");
        }

        let Some(response) = whole.filter(|response| !response.status.is_informational()) else { continue };
        let regenerated = [header::HOST, header::CONTENT_LENGTH, header::TE];
        assert!(
            response
                .headers
                .keys()
                .all(|name| regenerated.contains(name) || !headers::is_not_forwarded(name))
        );
        let lengths: Vec<_> = response.headers.get_all(header::CONTENT_LENGTH).iter().collect();
        let has_body = method != Method::HEAD && response.status != StatusCode::NOT_MODIFIED;
        match (&lengths[..], response.body) {
            ([length], Some((body, _))) if has_body => assert_eq!(**length, body.len().to_string()),
            (lengths, _) => assert!(lengths.len() <= 1),
        }
    }
}

/// A response as the agent read it.
#[derive(Debug, PartialEq)]
pub(crate) struct ReadResponse {
    pub(crate) informational: Vec<StatusCode>,
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// The data and trailers, or `None` if the body is malformed or truncated.
    pub(crate) body: Option<(Vec<u8>, HeaderMap)>,
    pub(crate) reusable: bool,
}

/// Reads `input` as a response, `step` bytes at a time. Returns `None` if it has no valid head.
pub(crate) fn read_response(method: &Method, input: &[u8], step: usize) -> Option<ReadResponse> {
    let request =
        ServiceRequest::new(method.clone(), PathAndQuery::from_static("/"), None, HeaderMap::new(), None);
    let mut conn = H1Connection::new(Box::new(Script::new(input, step)));
    let host = Authority::from_static("a");
    let informational = Mutex::new(Vec::new());
    let on_informational = |status, _| informational.lock().push(status);
    let head = complete(conn.exchange((&request, &host), Body::default(), &on_informational)).ok()?.parts;
    let mut data = Vec::new();
    let mut trailers = HeaderMap::new();
    let body = loop {
        match complete(poll_fn(|cx| conn.poll_frame(cx))).map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(chunk))) => data.extend_from_slice(&chunk),
            Some(Ok(Err(frame))) => trailers = frame.into_trailers().unwrap_or_default(),
            Some(Err(_)) => break None,
            None => break Some((data, trailers)),
        }
    };
    let informational = informational.into_inner();
    let reusable = conn.make_idle();
    Some(ReadResponse { informational, status: head.status, headers: head.headers, body, reusable })
}

/// Parses the head of a fuzz input. Returns the request, and whether its head ends the stream.
fn request(head: &[u8]) -> Option<(Request<()>, bool)> {
    let mut lines = head.split(|byte| *byte == b'\n');
    let mut words = lines.next()?.split(|byte| *byte == b' ');
    let mut request = Request::new(());
    *request.method_mut() = Method::from_bytes(words.next()?).ok()?;
    *request.uri_mut() = words.next()?.try_into().ok()?;
    let ended = words.next().is_some();
    for line in lines.take(100) {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
        let (name, value) = line.split_at(colon);
        // h2 delivers header names in lowercase.
        let name = HeaderName::from_lowercase(name);
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value[1..].trim_ascii())) {
            request.headers_mut().append(name, value);
        }
    }
    // CONNECT requests take the TCP path.
    if request.method() == Method::CONNECT || request.headers().contains_key(header::CONNECTION) {
        return None;
    }
    Some((request, ended))
}

/// A body of unknown length, in small chunks.
struct Chunks(Bytes);

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        let next = self.0.len().min(7);
        let chunk = self.0.split_to(next);
        Poll::Ready((!chunk.is_empty()).then(|| Ok(Frame::data(chunk))))
    }
}

/// A service that sends its response once it has received something, and then closes.
pub(crate) struct Script {
    written: Arc<Mutex<Vec<u8>>>,
    response: Bytes,
    /// The maximum number of bytes per read.
    step: usize,
}

impl Script {
    pub(crate) fn new(response: &[u8], step: usize) -> Script {
        Script { written: Arc::default(), response: Bytes::copy_from_slice(response), step }
    }
}

impl AsyncRead for Script {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.written.lock().is_empty() {
            return Poll::Pending;
        }
        let length = self.response.len().min(self.step).min(out.remaining());
        out.put_slice(&self.response.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Script {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.written.lock().extend_from_slice(data);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Runs a future that never has to wait.
fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the client waits although its streams are ready"),
    }
}

/// Decodes a chunked body without extensions (RFC 9112, section 7.1). Returns `None` if it is malformed or has trailing
/// bytes.
fn decode_chunked(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
        let size = usize::from_str_radix(std::str::from_utf8(&rest[..end]).ok()?, 16).ok()?;
        rest = &rest[end + 2..];
        body.extend_from_slice(rest.get(..size)?);
        rest = rest.get(size..)?.strip_prefix(b"\r\n")?;
        if size == 0 {
            return rest.is_empty().then_some(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use piko_test_mutate::run;

    #[test]
    fn any_request() {
        run("service_request", super::service_request);
    }

    #[test]
    fn any_response() {
        run("service_response", super::service_response);
    }
}
