//! Request head parsing: framing, authority, client address and upgrades.

pub(crate) mod forwarded;
pub(crate) mod host;
pub(crate) mod ntlm;
mod origin;
pub(crate) mod parse;

use http::{HeaderMap, Request, request};
use pingora_http::RequestHeader;

/// Edits the header map in place. Pingora gives no mutable access to it, so the head is taken apart. That loses nothing,
/// because our codecs build heads from the same parts.
pub(super) fn edit_headers<T>(head: &mut RequestHeader, edit: impl FnOnce(&mut HeaderMap) -> T) -> T {
    let (empty, ()) = Request::new(()).into_parts();
    let mut parts = request::Parts::from(std::mem::replace(head, empty.into()));
    let result = edit(&mut parts.headers);
    *head = parts.into();
    result
}
