//! Loop detection with `CDN-Loop` (RFC 8586), for an agent whose service leads back to a proxy port.
//!
//! `Via` would turn off compression in NGINX. A request that has passed no proxy before gets no header.

use http::{HeaderMap, HeaderName, HeaderValue};

pub(super) const HEADER: HeaderName = HeaderName::from_static("cdn-loop");
pub(super) const MARK: HeaderValue = HeaderValue::from_static("piko");
/// The number of marks that indicates a loop. It is more than any intended chain of gateways adds.
const MAX_MARKS: usize = 10;

/// Returns whether the request has passed too many gateways.
pub(crate) fn is_looping(headers: &HeaderMap) -> bool {
    marks(headers) >= MAX_MARKS
}

/// Returns the number of gateways that have marked the request.
pub(crate) fn marks(headers: &HeaderMap) -> usize {
    let items =
        headers.get_all(HEADER).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.filter(|item| MARK == *item.trim_ascii()).count()
}
