//! A listener's own name and password (HTTP Basic, RFC 7617), asked for before anything reaches the service.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use piko_wire::headers;

/// The stable code of an answer to whoever has not logged in.
const CODE: &str = "login_required";

/// Who may use a listener.
#[derive(Clone)]
pub(crate) struct BasicAuth {
    /// `user:password` in base64, as clients send it.
    expected: String,
}

impl BasicAuth {
    /// `user:password`, checked with the configuration.
    pub(crate) fn new(text: &str) -> BasicAuth {
        BasicAuth { expected: STANDARD.encode(text) }
    }

    /// Is the client logged in? Then the service does not get to see by what: it has nothing to do with it.
    pub(crate) fn authorize(&self, headers: &mut HeaderMap) -> bool {
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        // RFC 9110, section 11.1: the scheme's case does not matter.
        let valid = given.and_then(|value| value.split_once(' ')).is_some_and(|(scheme, credentials)| {
            scheme.eq_ignore_ascii_case("basic")
                && constant_time_eq(credentials.trim().as_bytes(), self.expected.as_bytes())
        });
        if valid {
            headers.remove(header::AUTHORIZATION);
        }
        valid
    }
}

/// In a time that says nothing of where they differ.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
}

/// Asks a client to log in.
pub(crate) fn challenge(respond: &mut SendResponse<Bytes>, method: &Method) -> StatusCode {
    let body = Bytes::from(format!("{{\"error\":\"log in with user and password\",\"code\":\"{CODE}\"}}\n"));
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    let out = response.headers_mut();
    out.insert(
        header::WWW_AUTHENTICATE,
        HeaderValue::from_static("Basic realm=\"piko\", charset=\"UTF-8\""),
    );
    out.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    out.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
    out.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    out.insert(headers::ERROR, HeaderValue::from_static(CODE));
    let is_head = *method == Method::HEAD;
    if let Ok(mut send) = respond.send_response(response, is_head)
        && !is_head
    {
        // A stream that is gone by now needs no answer.
        let _ = send.send_data(body, true);
    }
    StatusCode::UNAUTHORIZED
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn only_name_and_password_let_in_and_they_go_no_further() {
        let login = BasicAuth::new("me:pass:word");
        let authorize = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            (login.authorize(&mut headers), headers.contains_key(header::AUTHORIZATION))
        };
        assert_eq!(authorize("Basic bWU6cGFzczp3b3Jk"), (true, false));
        assert_eq!(authorize("basic bWU6cGFzczp3b3Jk"), (true, false));
        for invalid in ["Basic bWU6cGFzczp3b3Jr", "Basic bWU6", "Bearer bWU6cGFzczp3b3Jk", "Basic", ""] {
            assert_eq!(authorize(invalid), (false, true), "{invalid}");
        }
        assert!(!login.authorize(&mut HeaderMap::new()));
    }
}
