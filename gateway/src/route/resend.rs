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
pub(crate) enum Resend {
    /// It goes to another upstream.
    Possible,
    /// More of its body than is kept may be gone when the refusal arrives. It tries an upstream that is due instead.
    Uncertain,
    /// It has no other way left. It takes any upstream instead, even one that is set aside.
    Impossible,
}

impl Resend {
    /// Reads it from a relayed head, and takes [`FINAL_ATTEMPT`] off. `bodyless`: nothing but the head is sent before the answer.
    pub(crate) fn take(fields: &mut HeaderMap, bodyless: bool) -> Resend {
        if fields.remove(FINAL_ATTEMPT).is_some() {
            return Resend::Impossible;
        }
        let is_held = bodyless
            || matches!(content_length(fields), Ok(Some(length)) if length <= MAX_RETRY_BUFFER as u64);
        if is_held { Resend::Possible } else { Resend::Uncertain }
    }
}

#[cfg(test)]
mod tests {
    use http::header::CONTENT_LENGTH;

    use super::*;

    #[test]
    fn only_a_body_that_is_known_to_be_kept_can_be_sent_again() {
        let long = |bytes: usize| HeaderMap::from_iter([(CONTENT_LENGTH, bytes.into())]);
        assert_eq!(Resend::take(&mut HeaderMap::new(), true), Resend::Possible);
        assert_eq!(Resend::take(&mut long(MAX_RETRY_BUFFER), false), Resend::Possible);
        assert_eq!(Resend::take(&mut long(MAX_RETRY_BUFFER + 1), false), Resend::Uncertain);
        assert_eq!(Resend::take(&mut HeaderMap::new(), false), Resend::Uncertain);
    }

    #[test]
    fn the_mark_of_a_last_try_does_not_reach_the_agent() {
        let mut fields = HeaderMap::from_iter([(FINAL_ATTEMPT, 1.into())]);
        assert_eq!(Resend::take(&mut fields, true), Resend::Impossible);
        assert!(fields.is_empty());
    }
}
