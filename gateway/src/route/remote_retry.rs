//! The sending node's ability to retry a relayed request that this node refuses.
//!
//! Nodes advertise half-open upstreams as healthy to attract probes, and refuse requests that are not repeatable to
//! spare them the risk. That helps only if the sending node can still retry the request elsewhere.

use http::HeaderMap;
use piko_wire::framing::content_length;
use piko_wire::headers::FINAL_ATTEMPT;

/// The maximum size of a request body that a node buffers for retries, in bytes.
pub(crate) const MAX_RETRY_BUFFER: usize = 64 << 10;

/// Returns whether a request declares a body that is buffered whole.
pub(crate) fn fits_retry_buffer(headers: &HeaderMap) -> bool {
    matches!(content_length(headers), Ok(Some(length)) if length <= MAX_RETRY_BUFFER as u64)
}

/// Whether the sending node can retry a refused request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemoteRetry {
    /// The sending node can retry at another upstream.
    Possible,
    /// The body may exceed the retry buffer before the refusal arrives, so the request probes a half-open upstream
    /// instead.
    Uncertain,
    /// This is the final attempt, so the request goes to any upstream, even an ejected one.
    Impossible,
}

impl RemoteRetry {
    /// Derives the value from relayed headers and removes [`FINAL_ATTEMPT`]. `bodiless` means that only the head is
    /// sent before the response.
    pub(crate) fn take(headers: &mut HeaderMap, bodiless: bool) -> RemoteRetry {
        if headers.remove(FINAL_ATTEMPT).is_some() {
            return RemoteRetry::Impossible;
        }
        if bodiless || fits_retry_buffer(headers) { RemoteRetry::Possible } else { RemoteRetry::Uncertain }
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
