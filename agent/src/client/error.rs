//! What went wrong at a service: told from the error, answered to the client, and said in the log. The table is
//! [`piko_wire::failure`].

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderValue, Method, Response, StatusCode, header};
use parking_lot::Mutex;
use piko_net::fd_limit;
pub(crate) use piko_wire::failure::Failure;
use piko_wire::framing::BadFraming;
use piko_wire::headers;
use piko_wire::{EndpointId, failure, grpc};
use tokio::time::Instant;
use tracing::warn;

/// Each failure of a service is said at most this often, with how often it happened since.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Why a request ends without an answer of its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// Nobody is left to answer.
    ClientGone,
    Failed(Failure),
}

impl From<Failure> for NoResponse {
    fn from(failure: Failure) -> Self {
        NoResponse::Failed(failure)
    }
}

impl From<BadFraming> for NoResponse {
    fn from(bad: BadFraming) -> Self {
        NoResponse::Failed(bad.into())
    }
}

/// Why there is no connection.
pub(crate) fn classify_connect(error: &io::Error) -> Failure {
    match error.kind() {
        _ if fd_limit::is_exhausted(error) => Failure::NoDescriptors,
        io::ErrorKind::TimedOut => Failure::Timeout,
        io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable
        | io::ErrorKind::NetworkDown
        | io::ErrorKind::AddrNotAvailable
        // A firewall's word, or a unix socket's that is not for us.
        | io::ErrorKind::PermissionDenied => Failure::NoRoute,
        // Also of a unix socket that is not there.
        _ => Failure::Refused,
    }
}

/// Why an answer ended within its body. hyper says of chunks that it cannot read that the input was wrong.
pub(crate) fn classify_body(error: &io::Error) -> Failure {
    let causes = std::iter::successors(Some(error as &(dyn Error + 'static)), |&error| error.source());
    let is_invalid =
        |error: &io::Error| matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData);
    match causes.filter_map(|error| error.downcast_ref()).any(is_invalid) {
        true => Failure::BadResponse,
        false => Failure::Truncated,
    }
}

/// Why there is no TLS on a connection.
pub(crate) fn classify_tls(error: &io::Error) -> Failure {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => {
            Failure::TlsUntrusted
        }
        Some(rustls::Error::InvalidMessage(_)) => Failure::SpeaksNoTls,
        Some(_) | None => Failure::Tls,
    }
}

/// Are these the first bytes of a TLS alert or handshake (RFC 8446, section 5.1)? A service that speaks TLS only
/// says so to a request without.
pub(crate) fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15 | 0x16, 3, ..])
}

/// Are these the first bytes of HTTP/2 from a server: the head of SETTINGS (RFC 9113, section 3.4)? A service that speaks
/// HTTP/2 only sends them, whatever it is asked.
pub(crate) fn is_http2(bytes: &[u8]) -> bool {
    matches!(bytes, [0, _, _, 4, 0, 0, 0, 0, 0, ..])
}

/// Says in the log what goes wrong at a service: at once, and then once a minute.
#[derive(Default)]
pub(crate) struct FailureLog(Mutex<HashMap<Failure, LastLogged>>);

struct LastLogged {
    at: Instant,
    /// How often it happened since.
    suppressed: u64,
}

impl FailureLog {
    /// `addr`: the service, as it was configured.
    pub(crate) fn log(&self, failure: Failure, endpoint: &EndpointId, addr: &str) {
        let row = failure.row();
        if row.hint.is_empty() {
            // The client's fault: the access log has it.
            return;
        }
        if let Some(times) = self.should_log(failure, Instant::now()) {
            warn!(
                %endpoint, service = %addr, code = row.code, times,
                "{}: {}", row.message, row.hint
            );
        }
    }

    /// How often it happened since it was said last, if it is to be said now.
    fn should_log(&self, failure: Failure, now: Instant) -> Option<u64> {
        let mut all = self.0.lock();
        let Some(last) = all.get_mut(&failure) else {
            all.insert(failure, LastLogged { at: now, suppressed: 0 });
            return Some(1);
        };
        last.suppressed += 1;
        if now < last.at + LOG_INTERVAL {
            return None;
        }
        last.at = now;
        Some(std::mem::take(&mut last.suppressed))
    }
}

/// Answers with a failure. An answer to HEAD has no body (RFC 9110, section 9.3.2). `grpc`: the content type of a
/// request that is gRPC. `request_id`: for the client, who may ask why.
pub(crate) fn reply(
    respond: &mut SendResponse<Bytes>,
    method: &Method,
    (grpc, request_id): (Option<&HeaderValue>, Option<&HeaderValue>),
    failure: Failure,
) -> StatusCode {
    let row = failure.row();
    if let Some(content_type) = grpc {
        let response = grpc::error_response(content_type, grpc::Code::of(row.status), row.message, row.code);
        // A stream that is gone by now needs no answer.
        let _ = respond.send_response(response, true);
        return row.status;
    }
    let body = Bytes::from(failure::body(row.message, row.code, None, request_id));
    let mut response = Response::new(());
    *response.status_mut() = row.status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
    response.headers_mut().insert(headers::ERROR, HeaderValue::from_static(row.code));
    let head = *method == Method::HEAD;
    if let Ok(mut send) = respond.send_response(response, head)
        && !head
    {
        // A stream that is gone by now needs no answer.
        let _ = send.send_data(body, true);
    }
    row.status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_said_once_a_minute_with_a_count() {
        let failure_log = FailureLog::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(failure_log.should_log(Failure::Refused, at(0)), Some(1));
        assert_eq!(failure_log.should_log(Failure::Refused, at(1)), None);
        assert_eq!(failure_log.should_log(Failure::Refused, at(59)), None);
        assert_eq!(failure_log.should_log(Failure::Dns, at(59)), Some(1));
        assert_eq!(failure_log.should_log(Failure::Refused, at(60)), Some(3));
        assert_eq!(failure_log.should_log(Failure::Refused, at(61)), None);
    }

    #[test]
    fn each_error_of_a_connection_is_told_apart() {
        let of = |kind: io::ErrorKind| classify_connect(&kind.into());
        assert_eq!(of(io::ErrorKind::ConnectionRefused), Failure::Refused);
        assert_eq!(of(io::ErrorKind::NotFound), Failure::Refused);
        assert_eq!(of(io::ErrorKind::TimedOut), Failure::Timeout);
        assert_eq!(of(io::ErrorKind::HostUnreachable), Failure::NoRoute);
        // EMFILE and ENFILE: nothing is wrong with the service.
        for code in [24, 23] {
            assert_eq!(classify_connect(&io::Error::from_raw_os_error(code)), Failure::NoDescriptors);
        }
        let tls = |error: rustls::Error| classify_tls(&io::Error::new(io::ErrorKind::InvalidData, error));
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert_eq!(tls(untrusted), Failure::TlsUntrusted);
        assert_eq!(
            tls(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)),
            Failure::SpeaksNoTls
        );
        assert_eq!(
            tls(rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure)),
            Failure::Tls
        );
        assert_eq!(classify_tls(&io::ErrorKind::UnexpectedEof.into()), Failure::Tls);
        assert!(is_tls(b"\x15\x03\x01\x00\x02\x02\x46") && !is_tls(b"HTTP/1.1") && !is_tls(b"\x15"));
    }
}
