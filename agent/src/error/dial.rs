//! Errors from dialing a node, and their retry classification.

use std::io;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use piko_wire::headers;
use rustls::AlertDescription;

use super::hint::{
    AGENT_URL_PREFIX, for_certificate, for_connect, for_http, for_https, for_refusal, is_certificate,
    is_not_valid_yet,
};

/// The reason a connection to a node failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The URL cannot be dialed.
    #[error("connect.url {0}: expected http://host:port or https://host:port")]
    Url(String),
    /// The connection failed: DNS failure, connection refused, aborted TLS handshake, or rejection by the proxy.
    #[error("connect to {0}: {1}{hint}", hint = for_connect(.1))]
    Connect(String, #[source] io::Error),
    /// Connecting, or waiting for the response, timed out.
    #[error("connect to {0}: no response within {1:?}")]
    Late(String, Duration),
    /// The server or client certificate was rejected. A retry can help only if the certificate is not valid yet.
    #[error("connect to {0}: certificate not accepted: {1}{hint}", hint = for_certificate(.1))]
    Certificate(String, #[source] io::Error),
    /// The response was not HTTP, or the connection closed before it was complete.
    #[error("connect to {0}: {1}{hint}", hint = if .0.starts_with("https:") { for_https(.1) } else { for_http(.1) })]
    Http(String, #[source] hyper::Error),
    /// The response status was not 101.
    #[error("{}: {message}{hint}", status.as_u16(), hint = for_refusal(*status, code.as_deref(), message, *by_node, *forwards))]
    Refused {
        /// The response status.
        status: StatusCode,
        /// The `error` field of a JSON body, else a one-line body, else the status's reason phrase.
        message: String,
        /// Whether the response came from a Piko node rather than an intermediary.
        by_node: bool,
        /// Whether the request was for a connection to an endpoint rather than for a tunnel.
        forwards: bool,
        /// The node's error code (`x-piko-error`), if it sent one.
        code: Option<String>,
    },
}

impl DialError {
    /// Returns a stable code for programs. It is either the node's own, such as `invalid_token`, or `invalid_config`,
    /// `connect_failed`, `connect_timeout`, `certificate_rejected`, or `handshake_refused` for a response without a
    /// code.
    pub fn code(&self) -> &str {
        match self {
            DialError::Url(_) => "invalid_config",
            DialError::Connect(..) | DialError::Http(..) => "connect_failed",
            DialError::Late(..) => "connect_timeout",
            DialError::Certificate(..) => "certificate_rejected",
            DialError::Refused { code, .. } => code.as_deref().unwrap_or("handshake_refused"),
        }
    }

    /// Copies the error. A `hyper::Error` cannot be copied, so only its message is kept.
    pub(super) fn duplicate(&self) -> DialError {
        match self {
            DialError::Url(url) => DialError::Url(url.clone()),
            DialError::Connect(name, error) => DialError::Connect(name.clone(), duplicate_io(error)),
            DialError::Late(name, limit) => DialError::Late(name.clone(), *limit),
            DialError::Certificate(name, error) => DialError::Certificate(name.clone(), duplicate_io(error)),
            DialError::Http(name, error) => {
                DialError::Connect(name.clone(), io::Error::other(error.to_string()))
            }
            DialError::Refused { status, message, by_node, forwards, code } => DialError::Refused {
                status: *status,
                message: message.clone(),
                by_node: *by_node,
                forwards: *forwards,
                code: code.clone(),
            },
        }
    }

    /// Classifies a failed TLS handshake.
    pub(crate) fn tls(name: String, error: io::Error) -> DialError {
        // A server sends these while it is overloaded, is shutting down, or has no certificate for the name yet.
        let transient = matches!(
            error.get_ref().and_then(|inner| inner.downcast_ref()),
            Some(rustls::Error::AlertReceived(
                AlertDescription::InternalError
                    | AlertDescription::AccessDenied
                    | AlertDescription::UnrecognisedName
                    | AlertDescription::UserCanceled
                    | AlertDescription::CloseNotify
            ))
        );
        if is_certificate(&error) && !transient {
            DialError::Certificate(name, error)
        } else {
            DialError::Connect(name, error)
        }
    }

    /// Whether a retry with the same configuration may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            DialError::Connect(..) | DialError::Late(..) | DialError::Http(..) => true,
            DialError::Url(_) => false,
            // A device may start before its clock is set.
            DialError::Certificate(_, error) => is_not_valid_yet(error),
            DialError::Refused { status, .. } => {
                matches!(status.as_u16(), 408 | 425 | 429 | 500 | 502..=599)
            }
        }
    }

    /// Whether an intermediary may have refused this kind of upgrade, so that the other transport is worth a try.
    pub(crate) fn suggests_other_transport(&self) -> bool {
        match self {
            // A node responds 426 when something on the way dropped `Upgrade`.
            DialError::Refused { status, by_node: true, .. } => *status == StatusCode::UPGRADE_REQUIRED,
            // A load balancer may respond with anything; these statuses are about the node behind it.
            DialError::Refused { status, .. } => !matches!(status.as_u16(), 408 | 429 | 500 | 502..=504),
            _ => false,
        }
    }
}

/// Builds the error for a response other than 101, from a node or an intermediary. `forwards` is as in
/// [`DialError::Refused`].
pub(crate) fn refused(status: StatusCode, headers: &HeaderMap, body: &[u8], forwards: bool) -> DialError {
    let message =
        body_message(body).unwrap_or_else(|| status.canonical_reason().unwrap_or("refused").to_lowercase());
    let code = headers.get(headers::ERROR).and_then(|code| code.to_str().ok()).map(str::to_owned);
    DialError::Refused { status, message, by_node: headers.contains_key(headers::ERROR), forwards, code }
}

/// Returns what the body of a refusal says, if it is fit for an error message.
fn body_message(body: &[u8]) -> Option<String> {
    let json = serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default();
    if let Some(url) = json["agent_url"].as_str()
        && is_plain_url(url)
    {
        return Some(format!("{AGENT_URL_PREFIX}{url}"));
    }
    if let Some(error) = json["error"].as_str() {
        return Some(error.to_owned());
    }
    std::str::from_utf8(body).ok().filter(|text| is_one_line(text)).map(str::to_owned)
}

/// Copies an error with what its hint depends on: its kind, and the TLS error within.
pub(super) fn duplicate_io(error: &io::Error) -> io::Error {
    match (error.raw_os_error(), error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>())) {
        (Some(code), _) => io::Error::from_raw_os_error(code),
        (None, Some(tls)) => io::Error::new(error.kind(), tls.clone()),
        (None, None) => io::Error::new(error.kind(), error.to_string()),
    }
}

/// Whether a URL from a response is safe to print as an argument of a command.
fn is_plain_url(url: &str) -> bool {
    let is_plain = |authority: &str| {
        authority.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte))
    };
    url.strip_prefix("https://").is_some_and(is_plain)
}

/// Whether a body is a short line of plain text, as other Piko ports send, rather than a load balancer's error page.
fn is_one_line(text: &str) -> bool {
    (1..=80).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'<')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_message_comes_from_the_body() {
        let message_of =
            |body: &str| match refused(StatusCode::NOT_FOUND, &HeaderMap::new(), body.as_bytes(), false) {
                DialError::Refused { message, .. } => message,
                _ => unreachable!("it is a refusal"),
            };
        assert_eq!(message_of(r#"{"error": "no such tenant"}"#), "no such tenant");
        assert_eq!(message_of("404 page not found"), "404 page not found");
        for page in ["<html>404</html>", "two\nlines", "\x1b[2J", &"x".repeat(81), ""] {
            assert_eq!(message_of(page), "not found", "{page:?}");
        }
    }

    #[test]
    fn transient_statuses_are_retried() {
        let retried = |status| {
            let status = StatusCode::from_u16(status).expect("a valid status");
            refused(status, &HeaderMap::new(), b"", false).is_retryable()
        };
        assert!([408, 425, 429, 500, 502, 503, 504, 507, 520, 521, 524, 530, 599].into_iter().all(retried));
        assert!(![200, 301, 400, 401, 403, 404, 426, 501].into_iter().any(retried));
    }

    #[test]
    fn a_missing_or_early_certificate_is_retried() {
        use rustls::CertificateError::{Expired, NotValidYet};
        let error = |error: rustls::Error| DialError::tls("node".into(), io::Error::other(error));
        let missing = error(rustls::Error::AlertReceived(AlertDescription::AccessDenied));
        assert!(missing.is_retryable() && missing.to_string().contains("no certificate for this name yet"));
        let early = error(NotValidYet.into());
        assert!(early.is_retryable() && early.to_string().contains("clock"));
        assert!(!error(Expired.into()).is_retryable());
    }

    #[test]
    fn transient_tls_alerts_are_retried() {
        let retried = |alert| {
            DialError::tls("node".into(), io::Error::other(rustls::Error::AlertReceived(alert)))
                .is_retryable()
        };
        assert!(retried(AlertDescription::InternalError) && retried(AlertDescription::UnrecognisedName));
        assert!(
            !retried(AlertDescription::BadCertificate) && !retried(AlertDescription::CertificateRequired)
        );
    }
}
