//! Header names that a service cannot tell apart.
//!
//! CGI turns `-` into `_` (RFC 3875, section 4.1.18), and PHP does the same with `.`. A client could therefore send
//! `x.tenant` in place of an `x-tenant` that a guard sets. Servers differ, so all punctuation counts as the same.

use http::HeaderName;

fn fold(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() { byte } else { b'-' }
}

/// Whether the name starts with any spelling of this lowercase prefix.
#[inline]
pub fn has_prefix(name: &HeaderName, prefix: &str) -> bool {
    let name = name.as_str();
    name.len() >= prefix.len() && name.bytes().zip(prefix.bytes()).all(|(a, b)| fold(a) == fold(b))
}

/// Whether two names differ at most in their punctuation.
#[inline]
pub fn is_same_header(name: &HeaderName, other: impl AsRef<str>) -> bool {
    name.as_str().len() == other.as_ref().len() && has_prefix(name, other.as_ref())
}
