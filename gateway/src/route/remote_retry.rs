//! Can the node that relayed a request send it elsewhere, if this node refuses it?
//!
//! Nodes list upstreams that are due for a trial as good, so that requests come to try them. A node refuses those that
//! cannot be repeated, to spare them the risk. That helps only a request which can still go elsewhere.

use http::HeaderMap;
use piko_wire::framing::content_length;
use piko_wire::headers::FINAL_ATTEMPT;

/// Bytes of a request's body that a node keeps, so that it can send them to another upstream.
pub(crate) const MAX_RETRY_BUFFER: usize = 64 << 10;

/// What becomes of a relayed request that is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemoteRetry {
    /// It goes to another upstream.
    Possible,
    /// More of its body than is kept may be gone when the refusal arrives. It tries an upstream that is due instead.
    Uncertain,
    /// It has no other way left. It takes any upstream instead, even one that is set aside.
    Impossible,
}

impl RemoteRetry {
    /// Reads it from a relayed head, and takes [`FINAL_ATTEMPT`] off. `bodyless`: nothing but the head is sent before the answer.
    pub(crate) fn take(headers: &mut HeaderMap, bodiless: bool) -> RemoteRetry {
        if headers.remove(FINAL_ATTEMPT).is_some() {
            return RemoteRetry::Impossible;
        }
        let is_buffered = bodiless
            || matches!(content_length(headers), Ok(Some(length)) if length <= MAX_RETRY_BUFFER as u64);
        if is_buffered { RemoteRetry::Possible } else { RemoteRetry::Uncertain }
    }
}

#[cfg(test)]
mod tests {
    use http::header::CONTENT_LENGTH;

    use super::*;

    #[test]
    fn retry_is_possible_only_if_the_body_fits_the_buffer() {
        let with_length = |bytes: usize| HeaderMap::from_iter([(CONTENT_LENGTH, bytes.into())]);
        assert_eq!(RemoteRetry::take(&mut HeaderMap::new(), true), RemoteRetry::Possible);
        assert_eq!(RemoteRetry::take(&mut with_length(MAX_RETRY_BUFFER), false), RemoteRetry::Possible);
        assert_eq!(RemoteRetry::take(&mut with_length(MAX_RETRY_BUFFER + 1), false), RemoteRetry::Uncertain);
        assert_eq!(RemoteRetry::take(&mut HeaderMap::new(), false), RemoteRetry::Uncertain);
    }

    #[test]
    fn final_attempt_header_is_removed() {
        let mut headers = HeaderMap::from_iter([(FINAL_ATTEMPT, 1.into())]);
        assert_eq!(RemoteRetry::take(&mut headers, true), RemoteRetry::Impossible);
        assert!(headers.is_empty());
    }
}
