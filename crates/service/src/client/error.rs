//! Service failures: classification and error responses. The failures are defined in [`piko_wire::failure`].

use std::io;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderValue, Method, Response, StatusCode, header};
use piko_net::fd_limit;
pub use piko_wire::failure::AgentFailure;
use piko_wire::failure::Row;
use piko_wire::framing::BadFraming;
use piko_wire::headers;
use piko_wire::{failure, grpc};

use super::body::Body;

/// The reason a request ended without a response from the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoResponse {
    /// The client disconnected.
    ClientGone,
    /// The request or the service is at fault.
    Failed(AgentFailure),
}

impl From<AgentFailure> for NoResponse {
    fn from(failure: AgentFailure) -> Self {
        NoResponse::Failed(failure)
    }
}

impl From<BadFraming> for NoResponse {
    fn from(bad: BadFraming) -> Self {
        NoResponse::Failed(bad.into())
    }
}

/// The reason an exchange produced no response.
pub(crate) enum ExchangeError {
    /// The connection closed before any of the request was written. The body is returned for a retry.
    Unsent(Body),
    /// The connection closed before the first response byte. The service may have processed the request.
    ClosedEarly,
    /// The service did not process the request. The complete body is returned for a retry.
    Refused(Body),
    /// The service did not process the request and requires HTTP/1.1. The body is returned if it can be replayed.
    Http1Required(Option<Body>),
    /// The request must not be retried.
    Failed(NoResponse),
}

impl From<ExchangeError> for NoResponse {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Failed(no_response) => no_response,
            ExchangeError::Unsent(_) | ExchangeError::ClosedEarly | ExchangeError::Refused(_) => {
                AgentFailure::Closed.into()
            }
            ExchangeError::Http1Required(_) => AgentFailure::BadResponse.into(),
        }
    }
}

impl From<AgentFailure> for ExchangeError {
    fn from(failure: AgentFailure) -> Self {
        ExchangeError::Failed(failure.into())
    }
}

/// The client aborted its request body. Neither the request nor its response may be treated as complete.
pub(crate) struct UploadAborted;

/// Refuses a response, and logs why.
pub(crate) fn bad_response(error: impl std::fmt::Display) -> AgentFailure {
    tracing::debug!(%error, "service sent an invalid response head");
    AgentFailure::BadResponse
}

/// Classifies a connect error.
pub fn classify_connect(error: &io::Error) -> AgentFailure {
    match error.kind() {
        _ if fd_limit::is_exhausted(error) => AgentFailure::NoDescriptors,
        io::ErrorKind::TimedOut => AgentFailure::Timeout,
        io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable
        | io::ErrorKind::NetworkDown
        | io::ErrorKind::AddrNotAvailable
        // A firewall or the permissions of a Unix socket have blocked the connection.
        | io::ErrorKind::PermissionDenied => AgentFailure::NoRoute,
        // This includes a Unix socket that does not exist.
        _ => AgentFailure::Refused,
    }
}

/// Classifies an error in a response body.
pub(crate) fn classify_body(error: &io::Error) -> AgentFailure {
    match error.kind() {
        io::ErrorKind::InvalidData => AgentFailure::BadResponse,
        _ => AgentFailure::Truncated,
    }
}

/// Classifies a TLS handshake error.
pub(crate) fn classify_tls(error: &io::Error) -> AgentFailure {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => {
            AgentFailure::TlsUntrusted
        }
        Some(rustls::Error::InvalidMessage(_)) => AgentFailure::SpeaksNoTls,
        Some(_) | None => AgentFailure::Tls,
    }
}

/// Returns whether the bytes start a TLS alert or handshake record (RFC 8446, section 5.1), as a TLS-only service sends
/// in response to plaintext.
pub(crate) fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15 | 0x16, 3, ..])
}

/// Returns whether the bytes start an HTTP/2 server preface, a SETTINGS frame (RFC 9113, section 3.4). An HTTP/2-only
/// service sends it regardless of the request.
pub(crate) fn is_http2(bytes: &[u8]) -> bool {
    matches!(bytes, [0, _, _, 4, 0, 0, 0, 0, 0, ..])
}

/// The headers of a request that shape its error response.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReplyHeaders<'a> {
    /// The content type of a gRPC request, which gets its error in gRPC's format. It is `None` for any other request.
    pub grpc_content_type: Option<&'a HeaderValue>,
    /// The request ID, which a JSON response includes so that the client can report it.
    pub request_id: Option<&'a HeaderValue>,
}

/// Sends an error response, and returns its status. A response to HEAD has no body (RFC 9110, section 9.3.2).
pub fn reply(
    respond: &mut SendResponse<Bytes>,
    method: &Method,
    reply_headers: ReplyHeaders<'_>,
    failure: AgentFailure,
) -> StatusCode {
    reply_with(respond, method, reply_headers, failure.row())
}

/// Sends an error response like [`reply`], from a row with a more specific message.
pub fn reply_with(
    respond: &mut SendResponse<Bytes>,
    method: &Method,
    ReplyHeaders { grpc_content_type, request_id }: ReplyHeaders<'_>,
    row: Row,
) -> StatusCode {
    if let Some(content_type) = grpc_content_type {
        let response = grpc::error_response(content_type, grpc::Code::of(row.status), row.message, row.code);
        // The stream may already be reset.
        let _ = respond.send_response(response, true);
        return row.status;
    }

    let hint = Some(row.hint).filter(|hint| !hint.is_empty());
    let fields = failure::BodyFields { hint, request_id, ..failure::BodyFields::default() };
    let body = Bytes::from(failure::body(row.message, row.code, fields));
    let mut response = Response::new(());
    *response.status_mut() = row.status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
    response.headers_mut().insert(headers::ERROR, HeaderValue::from_static(row.code));
    if row.code == AgentFailure::Draining.row().code {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }

    let is_head = *method == Method::HEAD;
    if let Ok(mut send) = respond.send_response(response, is_head)
        && !is_head
    {
        // The stream may already be reset.
        let _ = send.send_data(body, true);
    }
    row.status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn draining_invites_a_retry() -> Result<(), h2::Error> {
        let (client, server) = tokio::io::duplex(4096);
        let (mut sender, connection) = h2::client::handshake(client).await?;
        let mut request = http::Request::new(());
        *request.uri_mut() = http::Uri::from_static("http://service/");
        let (response, _) = sender.send_request(request, true)?;
        tokio::spawn(connection);
        let mut server = h2::server::handshake(server).await?;
        tokio::spawn(async move {
            while let Some(Ok((_, mut respond))) = server.accept().await {
                reply(&mut respond, &Method::GET, ReplyHeaders::default(), AgentFailure::Draining);
            }
        });
        assert_eq!(response.await?.headers()[header::RETRY_AFTER], "1");
        Ok(())
    }

    #[test]
    fn connect_and_tls_errors_are_classified() {
        let of = |kind: io::ErrorKind| classify_connect(&kind.into());
        assert_eq!(of(io::ErrorKind::ConnectionRefused), AgentFailure::Refused);
        assert_eq!(of(io::ErrorKind::NotFound), AgentFailure::Refused);
        assert_eq!(of(io::ErrorKind::TimedOut), AgentFailure::Timeout);
        assert_eq!(of(io::ErrorKind::HostUnreachable), AgentFailure::NoRoute);
        // EMFILE and ENFILE are not the service's fault.
        for code in [24, 23] {
            assert_eq!(classify_connect(&io::Error::from_raw_os_error(code)), AgentFailure::NoDescriptors);
        }
        let tls = |error: rustls::Error| classify_tls(&io::Error::new(io::ErrorKind::InvalidData, error));
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert_eq!(tls(untrusted), AgentFailure::TlsUntrusted);
        assert_eq!(
            tls(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)),
            AgentFailure::SpeaksNoTls
        );
        assert_eq!(
            tls(rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure)),
            AgentFailure::Tls
        );
        assert_eq!(classify_tls(&io::ErrorKind::UnexpectedEof.into()), AgentFailure::Tls);
        assert!(is_tls(b"\x15\x03\x01\x00\x02\x02\x46") && !is_tls(b"HTTP/1.1") && !is_tls(b"\x15"));
    }
}
