//! Request IDs: `proxy.request_id`.
//!
//! The ID lives only in the `x-request-id` header. Plugins may replace it, and every hop logs it from there.

use http::HeaderValue;
use piko_policy::Failure;
use piko_policy::head::edit_headers;
use piko_wire::headers::REQUEST_ID;
use pingora_error::Result;
use pingora_http::{RequestHeader, ResponseHeader};

use crate::config::RequestIds;

/// The length of the longest ID that is accepted from a client, in bytes. Common ones have 32 to 64, and each appears
/// in every log line.
const MAX_LENGTH: usize = 128;

/// Gives the request one well-formed ID.
pub(crate) fn assign(policy: RequestIds, head: &mut RequestHeader) -> Result<()> {
    if policy == RequestIds::Pass || policy == RequestIds::Take && has_valid_id(head) {
        return Ok(());
    }
    let id = generate()?;
    edit_headers(head, |headers| headers.insert(REQUEST_ID, id));
    Ok(())
}

/// Adds the ID to the response, unless the service has set one.
pub(crate) fn echo(policy: RequestIds, request: &RequestHeader, response: &mut ResponseHeader) -> Result<()> {
    if policy == RequestIds::Pass || response.headers.contains_key(REQUEST_ID) {
        return Ok(());
    }
    match request.headers.get(REQUEST_ID) {
        Some(id) => response.insert_header(REQUEST_ID, id.clone()),
        None => Ok(()),
    }
}

/// Whether the request has exactly one ID. It must be visible ASCII, since it reaches logs and shells unescaped.
fn has_valid_id(head: &RequestHeader) -> bool {
    let mut ids = head.headers.get_all(REQUEST_ID).into_iter();
    let Some(id) = ids.next() else { return false };
    if ids.next().is_some() {
        return false;
    }
    let id = id.as_bytes();
    (1..=MAX_LENGTH).contains(&id.len()) && id.iter().all(u8::is_ascii_graphic)
}

/// Generates 128 random bits in hex, like NGINX's `$request_id`.
fn generate() -> Result<HeaderValue> {
    let mut text = [0; 32];
    // This fails only if the lengths differ.
    let _ = hex::encode_to_slice(rand::random::<[u8; 16]>(), &mut text);
    HeaderValue::from_bytes(&text).map_err(|_| Failure::Internal.into_error())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Runs the filter on a request with these IDs and returns the resulting IDs.
    fn assigned(policy: RequestIds, ids: &[&str]) -> Vec<String> {
        let mut head = RequestHeader::build("GET", b"/", None).unwrap();
        for id in ids {
            head.append_header(REQUEST_ID, HeaderValue::from_bytes(id.as_bytes()).unwrap()).unwrap();
        }
        assign(policy, &mut head).unwrap();
        let ids = head.headers.get_all(REQUEST_ID).into_iter();
        ids.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned()).collect()
    }

    #[test]
    fn keeps_valid_client_id_and_replaces_invalid() {
        let longest = "a".repeat(MAX_LENGTH);
        for valid in ["a", "0190a5c0-7b6e-7c3a-9f3e-1d2c3b4a5f60", "Root=1-67891233;Self=x", &longest] {
            assert_eq!(assigned(RequestIds::Take, &[valid]), [valid]);
        }
        let too_long = "a".repeat(MAX_LENGTH + 1);
        for invalid in [&[][..], &[""], &["a b"], &["a\tb"], &["\u{e4}"], &["a", "a"], &[&too_long]] {
            let generated = assigned(RequestIds::Take, invalid);
            assert_eq!(generated.len(), 1, "{invalid:?}");
            assert!(
                generated[0].len() == 32 && generated[0].bytes().all(|byte| byte.is_ascii_hexdigit()),
                "{generated:?}"
            );
        }
    }

    #[test]
    fn make_always_generates_and_pass_never_does() {
        let one = assigned(RequestIds::Make, &["a"]);
        let other = assigned(RequestIds::Make, &["a"]);
        assert!(one[0].len() == 32 && one != other && one[0] != "a");
        assert_eq!(assigned(RequestIds::Pass, &["a b", "c"]), ["a b", "c"]);
        assert!(assigned(RequestIds::Pass, &[]).is_empty());
    }
}
