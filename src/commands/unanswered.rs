//! Errors from requests to an admin port or an inspector, with hints.

use std::error::Error;
use std::time::Duration;

use hyper::StatusCode;

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    #[error("no response from {url}: {why}")]
    Unreachable { url: String, why: String },
    #[error("no response from {url} within {within:?}")]
    Late { url: String, within: Duration },
    #[error("{url} responded with {}{words}{}", .status.as_u16(), cure(*.status, .words))]
    Status { url: String, status: StatusCode, words: String },
}

impl Unanswered {
    /// A connection or protocol error. `program` names the expected server in the hint.
    pub(crate) fn unreachable(url: &str, program: &str, error: &(dyn Error + 'static)) -> Unanswered {
        let mut last = error;
        while let Some(cause) = last.source() {
            last = cause;
        }
        // Reuse the agent's connection hints, with its configuration keys replaced by flags.
        let advice = piko_agent::advice(error).replace("connect.tls", "--tls").replace("the node", program);
        Unanswered::Unreachable { url: url.to_owned(), why: format!("{last}{advice}") }
    }

    /// An error response, with the `message` from its body if there is one.
    pub(crate) fn status(url: &str, status: StatusCode, words: Option<&str>) -> Unanswered {
        let words = words.map(|words| format!(": {words}")).unwrap_or_default();
        Unanswered::Status { url: url.to_owned(), status, words }
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Unanswered::Unreachable { .. } | Unanswered::Late { .. })
    }

    pub(crate) fn is_not_permitted(&self) -> bool {
        matches!(self, Unanswered::Status { status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, .. })
    }
}

fn cure(status: StatusCode, words: &str) -> &'static str {
    match status {
        StatusCode::BAD_REQUEST if words.contains("missing endpoint") => {
            " (that port is for clients; the admin port is 8002 by default)"
        }
        StatusCode::NOT_FOUND if words.contains("agents connect to") => {
            " (that port is for agents; the admin port is 8002 by default)"
        }
        StatusCode::NOT_FOUND if words.is_empty() => " (no such node, or no such path)",
        StatusCode::UNAUTHORIZED => " (pass a token with --token-file or PIKO_STATUS_TOKEN)",
        StatusCode::MISDIRECTED_REQUEST => {
            " (the port does not accept this host name: see admin.allowed_hosts)"
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn what_may_help_is_said() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let said = Unanswered::unreachable("http://a:1", "the agent", &refused).to_string();
        assert_eq!(
            said,
            "no response from http://a:1: connection refused (nobody listens there: is the agent running, is the port right?)"
        );
        let says = |status: u16, words| {
            let status = StatusCode::from_u16(status).unwrap_or_default();
            Unanswered::status("http://a:1", status, words).to_string()
        };
        assert_eq!(
            says(401, Some("invalid token")),
            "http://a:1 responded with 401: invalid token (pass a token with --token-file or PIKO_STATUS_TOKEN)"
        );
        assert!(says(400, Some("missing endpoint id")).contains("that port is for clients"));
        assert!(says(404, Some("no such path; agents connect to /x")).contains("for agents"));
        assert_eq!(says(404, Some("no such tunnel")), "http://a:1 responded with 404: no such tunnel");
    }
}
