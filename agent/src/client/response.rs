//! Responses from a service: head normalization, body forwarding, and release of the connection.

use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header, response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use piko_tunnel::stream::send::{SendBodyError, Sender};
use piko_wire::{framing, headers, ntlm};
use tokio::time::timeout;

use super::body::BodyTap;
use super::error::Failure;
use super::h1::H1Connection;
use super::h2::UploadAborted;
use super::pool::{Pool, PooledConnection, ResponseBody};
use crate::limits::UPLOAD_DRAIN_TIMEOUT;

/// The framing that a response head declares.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BodyFraming {
    /// The body length to enforce, when it is known but hyper would read until the connection closes.
    pub(crate) ends_at: Option<u64>,
    /// The framing is unambiguous, so the connection can be reused.
    pub(crate) reusable: bool,
}

/// Prepares a response head for the client. Removes hop-by-hop headers, Piko's own headers, and all framing except a
/// single `Content-Length`.
pub(crate) fn normalize(method: &Method, parts: &mut response::Parts) -> Result<BodyFraming, Failure> {
    if parts.status.as_u16() > 599 {
        // Not a valid status (RFC 9110, section 15).
        return Err(Failure::BadResponse);
    }
    let headers = &mut parts.headers;
    let length = framing::content_length(headers).map_err(|_| Failure::BadResponse)?;
    let coding = coding(headers)?;
    let trailer = headers.remove(header::TRAILER);
    headers::strip(headers);
    let bodyless = *method == Method::HEAD || parts.status == StatusCode::NOT_MODIFIED;
    let framing = match (coding, length) {
        // RFC 9112, section 6.3: chunked overrides `Content-Length`, and a connection that sent both must not be
        // reused.
        (Coding::Chunked, length) => {
            if let Some(trailer) = trailer {
                headers.insert(header::TRAILER, trailer);
            }
            return Ok(BodyFraming { ends_at: None, reusable: length.is_none() });
        }
        (Coding::Identity, length) => BodyFraming { ends_at: length.filter(|_| !bodyless), reusable: false },
        // RFC 9110, section 6.6.2: over HTTP/2 a body without a length may have trailers.
        (Coding::Absent, None) if parts.version == Version::HTTP_2 => {
            if let Some(trailer) = trailer {
                headers.insert(header::TRAILER, trailer);
            }
            return Ok(BodyFraming { ends_at: None, reusable: true });
        }
        (Coding::Absent, _) => BodyFraming { ends_at: None, reusable: true },
    };
    // RFC 9110, section 8.6: a 204 has no `Content-Length`.
    if let Some(length) = length.filter(|_| parts.status != StatusCode::NO_CONTENT) {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    Ok(framing)
}

enum Coding {
    Absent,
    Chunked,
    /// Defined in RFC 2616, and still sent by some services.
    Identity,
}

/// Parses `Transfer-Encoding`. Other codings would have to be decoded, and are rejected.
fn coding(headers: &HeaderMap) -> Result<Coding, Failure> {
    let mut found = Coding::Absent;
    for value in headers.get_all(header::TRANSFER_ENCODING) {
        found = match (found, value.as_bytes().trim_ascii()) {
            (Coding::Absent, word) if word.eq_ignore_ascii_case(b"chunked") => Coding::Chunked,
            (Coding::Absent, word) if word.eq_ignore_ascii_case(b"identity") => Coding::Identity,
            _ => return Err(Failure::BadResponse),
        };
    }
    Ok(found)
}

/// A challenge for connection-based authentication (NTLM, Negotiate).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthChallenge {
    /// The first step. Later requests on the connection may be attributed to that user.
    Initial,
    /// A later step, whose token is bound to the connection.
    Continued,
}

/// Returns the response's challenge for connection-based authentication, if any (RFC 4559, section 6).
pub(crate) fn auth_challenge(parts: &response::Parts) -> Option<AuthChallenge> {
    let name = match parts.status {
        StatusCode::UNAUTHORIZED => header::WWW_AUTHENTICATE,
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => header::PROXY_AUTHENTICATE,
        _ => return None,
    };
    let challenges = parts.headers.get_all(name).into_iter().filter_map(ntlm::token);
    let step = |data: &[u8]| if data.is_empty() { AuthChallenge::Initial } else { AuthChallenge::Continued };
    challenges.map(step).reduce(|one, other| if one == AuthChallenge::Continued { one } else { other })
}

/// Sends a response body into the tunnel while driving its connection in both directions, so that a client that does
/// not read cannot stall its upload. Then finishes the upload and releases the connection.
pub(crate) async fn forward(
    body: LimitedBody<'_>,
    stream: Sender,
    pooled: PooledConnection,
    pool: &Pool,
) -> Result<(), SendBodyError<io::Error>> {
    // Pinned before wrapping, or the wrapper would store the future twice.
    drive(pin!(stream.body(body)), pooled, pool).await
}

/// Reads a body to its end. Only its tap sees the data.
pub(crate) async fn drain(
    mut body: LimitedBody<'_>,
    pooled: PooledConnection,
    pool: &Pool,
) -> Result<(), SendBodyError<io::Error>> {
    let reading = async move {
        while let Some(frame) = body.frame().await {
            frame.map_err(SendBodyError::Source)?;
        }
        Ok(())
    };
    drive(pin!(reading), pooled, pool).await
}

/// Drives the connection while `consume` reads the response body.
async fn drive(
    mut consume: Pin<&mut impl Future<Output = Result<(), SendBodyError<io::Error>>>>,
    pooled: PooledConnection,
    pool: &Pool,
) -> Result<(), SendBodyError<io::Error>> {
    let mut conn = match pooled {
        PooledConnection::Http1(conn) => Some(conn),
        PooledConnection::Http2(mut stream) => {
            std::future::poll_fn(|cx| match stream.drive(cx) {
                Poll::Ready(Err(UploadAborted)) => {
                    Poll::Ready(Err(SendBodyError::Source(io::ErrorKind::UnexpectedEof.into())))
                }
                _ => consume.as_mut().poll(cx),
            })
            .await?;
            stream.finish(UPLOAD_DRAIN_TIMEOUT).await;
            return Ok(());
        }
    };
    std::future::poll_fn(|cx| {
        if let Poll::Ready(result) = consume.as_mut().poll(cx) {
            return Poll::Ready(result);
        }
        if let Some(drive) = &mut conn
            && !drive.drive(cx)
        {
            // The connection has closed. Dropping it fails an incomplete body.
            conn = None;
        }
        // Poll again: the connection may just have read more data.
        let result = consume.as_mut().poll(cx);
        if result.is_pending()
            && let Some(drive) = &mut conn
            && !drive.flush_ack(cx)
        {
            conn = None;
        }
        result
    })
    .await?;
    if let Some(conn) = conn {
        release(conn, pool).await;
    }
    Ok(())
}

/// Completes a request whose response has no body, or has been sent.
pub(crate) async fn finish(pooled: PooledConnection, pool: &Pool) {
    match pooled {
        PooledConnection::Http1(conn) => release(conn, pool).await,
        PooledConnection::Http2(stream) => stream.finish(UPLOAD_DRAIN_TIMEOUT).await,
    }
}

/// Returns the connection to the pool once the upload is complete.
async fn release(mut conn: Box<H1Connection>, pool: &Pool) {
    if !conn.single_use && timeout(UPLOAD_DRAIN_TIMEOUT, conn.finish()).await == Ok(true) {
        pool.put(conn);
    }
}

/// A response body, cut off at a length that its connection does not enforce.
pub(crate) struct LimitedBody<'a> {
    body: ResponseBody,
    remaining: Option<u64>,
    bytes_read: &'a AtomicU64,
    /// Records the body for the inspector.
    tap: Option<Box<dyn BodyTap>>,
}

impl<'a> LimitedBody<'a> {
    pub(crate) fn new(
        body: ResponseBody,
        ends_at: Option<u64>,
        tap: Option<Box<dyn BodyTap>>,
        bytes_read: &'a AtomicU64,
    ) -> LimitedBody<'a> {
        LimitedBody { body, remaining: ends_at, bytes_read, tap }
    }
}

impl Body for LimitedBody<'_> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if self.remaining == Some(0) {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose().map_err(io::Error::other);
        let count = |bytes: usize| {
            self.bytes_read.fetch_add(bytes as u64, Relaxed);
        };
        let Some(remaining) = self.remaining else {
            frame.iter().flatten().filter_map(Frame::data_ref).for_each(|data| count(data.len()));
            if let (Some(tap), Ok(Some(frame))) = (&self.tap, &frame) {
                tap.on_frame(frame);
            }
            return Poll::Ready(frame.transpose());
        };
        Poll::Ready(match frame.map(|frame| frame.and_then(|frame| frame.into_data().ok())) {
            Ok(Some(mut data)) => {
                data.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
                count(data.len());
                self.remaining = Some(remaining - data.len() as u64);
                if let Some(tap) = &self.tap {
                    tap.on_data(&data);
                }
                Some(Ok(Frame::data(data)))
            }
            // hyper treats the connection closing as the end of the body, but bytes are missing.
            Ok(None) => Some(Err(io::ErrorKind::UnexpectedEof.into())),
            Err(e) => Some(Err(e)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == Some(0) || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(|| self.body.size_hint(), SizeHint::with_exact)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::Response;

    use super::*;

    fn normalized(
        status: u16,
        method: Method,
        headers: &[(&str, &str)],
    ) -> Result<(BodyFraming, String), Failure> {
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        let (mut parts, ()) = response.body(()).unwrap().into_parts();
        let framing = normalize(&method, &mut parts)?;
        let length = parts.headers.get_all("content-length").into_iter();
        let lengths: Vec<_> = length.map(|value| value.to_str().unwrap()).collect();
        let hop_headers = ["transfer-encoding", "connection", "keep-alive", "upgrade"];
        assert!(hop_headers.iter().all(|name| !parts.headers.contains_key(*name)), "{:?}", parts.headers);
        Ok((framing, lengths.join("+")))
    }

    #[test]
    fn response_keeps_at_most_one_content_length() {
        let length = |n: &'static str| ("content-length", n);
        let chunked = ("transfer-encoding", "Chunked");
        let identity = ("transfer-encoding", "identity");
        let plain = BodyFraming { ends_at: None, reusable: true };
        let get = |headers: &[(&str, &str)]| normalized(200, Method::GET, headers);
        assert_eq!(get(&[length("3"), length("3")]), Ok((plain, "3".into())));
        assert_eq!(get(&[chunked]), Ok((BodyFraming { ends_at: None, reusable: true }, String::new())));
        let ambiguous = BodyFraming { ends_at: None, reusable: false };
        assert_eq!(get(&[chunked, length("3")]), Ok((ambiguous, String::new())));
        let ends = BodyFraming { ends_at: Some(2), reusable: false };
        assert_eq!(get(&[identity, length("2")]), Ok((ends, "2".into())));
        for headers in [
            &[length("3"), length("4")][..],
            &[length("-3")],
            &[("transfer-encoding", "gzip, chunked")],
            &[("transfer-encoding", "gzip")],
            &[chunked, chunked],
        ] {
            assert_eq!(get(headers), Err(Failure::BadResponse), "{headers:?}");
        }
    }

    #[test]
    fn content_length_of_bodyless_responses() {
        let length = [("content-length", "3")];
        assert_eq!(normalized(204, Method::GET, &length).unwrap().1, "");
        assert_eq!(normalized(304, Method::GET, &length).unwrap().1, "3");
        assert_eq!(normalized(200, Method::HEAD, &length).unwrap().1, "3");
        let identity = [("content-length", "3"), ("transfer-encoding", "identity")];
        assert_eq!(normalized(200, Method::HEAD, &identity).unwrap().0.ends_at, None);
        assert_eq!(normalized(999, Method::GET, &[]), Err(Failure::BadResponse));
    }

    #[test]
    fn trailers_are_announced_where_the_body_has_no_length() {
        let announced = |version, headers: &[(&str, &str)]| {
            let response = Response::builder().version(version).header("trailer", "x-sum");
            let response = headers.iter().fold(response, |r, (name, value)| r.header(*name, *value));
            let (mut parts, ()) = response.body(()).unwrap().into_parts();
            normalize(&Method::GET, &mut parts).unwrap();
            parts.headers.contains_key("trailer")
        };
        assert!(announced(Version::HTTP_2, &[]));
        assert!(announced(Version::HTTP_11, &[("transfer-encoding", "chunked")]));
        assert!(!announced(Version::HTTP_11, &[]));
        assert!(!announced(Version::HTTP_2, &[("content-length", "3")]));
    }

    #[test]
    fn connection_auth_challenge_is_detected() {
        let challenge = |status: u16, headers: &[(&str, &str)]| {
            let response = Response::builder().status(status);
            let response = headers.iter().fold(response, |r, (name, value)| r.header(*name, *value));
            auth_challenge(&response.body(()).unwrap().into_parts().0)
        };
        assert_eq!(challenge(401, &[("www-authenticate", "NTLM")]), Some(AuthChallenge::Initial));
        assert_eq!(challenge(407, &[("proxy-authenticate", "Negotiate")]), Some(AuthChallenge::Initial));
        let both = [("www-authenticate", "Negotiate"), ("www-authenticate", "NTLM TlRM")];
        assert_eq!(challenge(401, &both), Some(AuthChallenge::Continued));
        assert_eq!(challenge(401, &[("www-authenticate", "Basic realm=ntlm")]), None);
        assert_eq!(challenge(200, &[("www-authenticate", "NTLM")]), None);
    }
}
