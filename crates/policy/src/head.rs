//! Edits of Pingora's request and response heads.

use http::uri::PathAndQuery;
use http::{HeaderMap, Request, Uri, request};
use piko_wire::headers::has_token;
use pingora_http::RequestHeader;

use crate::failure::Failure;

/// Edits the header map in place. Pingora gives no mutable access to it, so the head is taken apart. That loses
/// nothing, because our codecs build heads from the same parts. `insert_header` would copy and parse the name each
/// time.
pub fn edit_headers<T>(head: &mut RequestHeader, edit: impl FnOnce(&mut HeaderMap) -> T) -> T {
    let (empty, ()) = Request::new(()).into_parts();
    let mut parts = request::Parts::from(std::mem::replace(head, empty.into()));
    let result = edit(&mut parts.headers);
    *head = parts.into();
    result
}

/// Replaces the path and query.
///
/// # Errors
/// Fails if the result is not a valid URI.
pub fn set_target(head: &mut RequestHeader, target: PathAndQuery) -> Result<(), Failure> {
    let mut parts = head.uri.clone().into_parts();
    parts.path_and_query = Some(target);
    head.set_uri(Uri::from_parts(parts).map_err(|_| Failure::BadRequest)?);
    Ok(())
}

/// Adds a request header's name to `Vary`, unless `Vary` already has that name or `*`.
pub fn add_vary(response: &mut pingora_http::ResponseHeader, name: &'static str) {
    let varies = |value| has_token(value, name) || has_token(value, "*");
    if !response.headers.get_all(http::header::VARY).iter().any(varies) {
        let _ = response.append_header(http::header::VARY, name);
    }
}
