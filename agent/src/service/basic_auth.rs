//! HTTP Basic authentication (RFC 7617) for a listener, checked before a request reaches the service.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use piko_wire::failure::{self, LOGIN_REQUIRED};
use piko_wire::headers;

/// A listener's credentials.
#[derive(Clone)]
pub(crate) struct BasicAuth {
    /// Each `user:password` in base64, as clients send it.
    expected: Vec<String>,
}

impl BasicAuth {
    /// Encodes the credentials in `text`, which has one `user:password` per line, already validated with the
    /// configuration.
    pub(crate) fn new(text: &str) -> BasicAuth {
        BasicAuth {
            expected: text
                .lines()
                .filter(|line| !line.is_empty())
                .map(|line| STANDARD.encode(line))
                .collect(),
        }
    }

    /// Checks the credentials, and removes them so that neither the service nor the inspector sees them.
    pub(crate) fn authorize(&self, headers: &mut HeaderMap) -> bool {
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        // The scheme is case-insensitive (RFC 9110, section 11.1).
        let valid = given.and_then(|value| value.split_once(' ')).is_some_and(|(scheme, credentials)| {
            let credentials = credentials.trim().as_bytes();
            // Compare with every pair, so that the time does not reveal which one matched.
            let matches =
                self.expected.iter().filter(|pair| constant_time_eq(credentials, pair.as_bytes())).count();
            scheme.eq_ignore_ascii_case("basic") && matches > 0
        });
        headers.remove(header::AUTHORIZATION);
        valid
    }
}

/// Compares in a time that does not reveal where the inputs differ.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
}

/// Responds with 401 and a Basic challenge.
pub(crate) fn challenge(
    respond: &mut SendResponse<Bytes>,
    method: &Method,
    request_id: Option<&HeaderValue>,
) -> StatusCode {
    let fields = failure::BodyFields { request_id, ..failure::BodyFields::default() };
    let body = Bytes::from(failure::body(LOGIN_REQUIRED.message, LOGIN_REQUIRED.code, fields));
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    let out = response.headers_mut();
    out.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"piko\", charset=\"UTF-8\""));
    out.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    out.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
    out.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    out.insert(headers::ERROR, HeaderValue::from_static(LOGIN_REQUIRED.code));
    let is_head = *method == Method::HEAD;
    if let Ok(mut send) = respond.send_response(response, is_head)
        && !is_head
    {
        // The stream may already be reset.
        let _ = send.send_data(body, true);
    }
    StatusCode::UNAUTHORIZED
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn only_valid_credentials_pass_and_are_removed() {
        let login = BasicAuth::new("you:x\r\n\nme:pass:word\n");
        let authorize = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            (login.authorize(&mut headers), headers.contains_key(header::AUTHORIZATION))
        };
        assert_eq!(authorize("Basic bWU6cGFzczp3b3Jk"), (true, false));
        assert_eq!(authorize("basic bWU6cGFzczp3b3Jk"), (true, false));
        assert_eq!(authorize("Basic eW91Ong="), (true, false));
        for invalid in
            ["Basic ", "Basic bWU6cGFzczp3b3Jr", "Basic bWU6", "Bearer bWU6cGFzczp3b3Jk", "Basic", ""]
        {
            assert_eq!(authorize(invalid), (false, false), "{invalid}");
        }
        assert!(!login.authorize(&mut HeaderMap::new()));
    }
}
