//! Header map builder for tests.

use http::header::{HeaderMap, HeaderName, HeaderValue};

/// Builds a header map. Names must be lowercase.
#[allow(clippy::unwrap_used, reason = "a test may panic")]
pub(crate) fn map(fields: &[(&'static str, &str)]) -> HeaderMap {
    let field = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
    };
    fields.iter().map(field).collect()
}
