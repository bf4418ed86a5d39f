//! Errors from requests to an admin port or an inspector, with hints.

use std::error::Error;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("no response from {url}: {reason}")]
    Unreachable { url: String, reason: String },
    #[error("no response from {url} within {within:?}")]
    TimedOut { url: String, within: Duration },
    #[error("{url} responded with {}{message}{}", .status.as_u16(), hint(*.status, .code))]
    Status { url: String, status: StatusCode, code: String, message: String },
}

impl ClientError {
    /// Whether the node refused a request because it has not joined its cluster.
    #[cfg(feature = "server")]
    pub(crate) fn is_starting(error: &anyhow::Error) -> bool {
        matches!(error.downcast_ref(), Some(ClientError::Status { code, .. }) if code == "starting")
    }

    /// A connection or protocol error. `program` names the expected server in the hint.
    pub(crate) fn unreachable(url: &str, program: &str, error: &(dyn Error + 'static)) -> ClientError {
        let mut last = error;
        while let Some(cause) = last.source() {
            last = cause;
        }
        // Reuse the agent's connection hints, with its configuration keys replaced by flags.
        let advice = piko_agent::advice(error).replace("connect.tls", "--tls").replace("the node", program);
        ClientError::Unreachable { url: url.to_owned(), reason: format!("{last}{advice}") }
    }

    /// An error response, with the code and the message from its body if it has them.
    pub(crate) fn status(url: &str, status: StatusCode, body: &Value) -> ClientError {
        let code = body["code"].as_str().unwrap_or_default().to_owned();
        let message = body["error"].as_str().map(|message| format!(": {message}")).unwrap_or_default();
        ClientError::Status { url: url.to_owned(), status, code, message }
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, ClientError::Unreachable { .. } | ClientError::TimedOut { .. })
    }

    pub(crate) fn is_not_permitted(&self) -> bool {
        matches!(self, ClientError::Status { status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, .. })
    }
}

fn hint(status: StatusCode, code: &str) -> &'static str {
    match status {
        StatusCode::BAD_REQUEST if code == "missing_endpoint" => {
            " (that port is for clients; the admin port is 8002 by default)"
        }
        StatusCode::NOT_FOUND if code == "not_found" => {
            " (that port is for agents; the admin port is 8002 by default)"
        }
        StatusCode::NOT_FOUND if code.is_empty() => " (no such node, or no such path)",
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
    fn errors_include_hints() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let output = ClientError::unreachable("http://a:1", "the agent", &refused).to_string();
        assert_eq!(
            output,
            "no response from http://a:1: connection refused (check that the agent is running and the port is correct)"
        );
        let render = |status: u16, code: &str| {
            let status = StatusCode::from_u16(status).unwrap_or_default();
            ClientError::status(
                "http://a:1",
                status,
                &serde_json::json!({"code": code, "error": code.replace('_', " ")}),
            )
            .to_string()
        };
        assert_eq!(
            render(401, "invalid_token"),
            "http://a:1 responded with 401: invalid token (pass a token with --token-file or PIKO_STATUS_TOKEN)"
        );
        assert!(render(400, "missing_endpoint").contains("that port is for clients"));
        assert!(render(404, "not_found").contains("for agents"));
        assert_eq!(render(404, "no_such_tunnel"), "http://a:1 responded with 404: no such tunnel");
    }
}
