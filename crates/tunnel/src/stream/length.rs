//! The length of a body that may move to a bulk lane. h2 would reset a stream that ends before its `Content-Length`, so
//! the header has another name within the tunnel, and the receiver checks it.

use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName};
use piko_wire::framing::content_length;
use piko_wire::headers::LENGTH;

use crate::flow::windows::Windows;
use crate::limits::TRANSFER;

/// What a message's head says about the size of its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Length {
    /// The head declares no length.
    Unknown,
    /// h2 checks the length, so the body cannot move.
    Pinned,
    /// This many bytes are still to come.
    Remaining(u64),
    /// The body does not match its length, or is truncated.
    Violated,
}

impl Windows {
    /// Lets the body of this head move if it is large. Call it last before sending a head that a body follows.
    pub fn allow_move(&self, headers: &mut HeaderMap) {
        // Counting the digits spares most messages the parsing.
        let may_be_large =
            headers.get(CONTENT_LENGTH).is_some_and(|value| value.len() > TRANSFER.ilog10() as usize);
        if may_be_large
            && self.can_move()
            && matches!(content_length(headers), Ok(Some(length)) if length > TRANSFER.into())
        {
            rename(headers, &CONTENT_LENGTH, &LENGTH);
        }
    }
}

impl Length {
    /// Undoes [`Windows::allow_move`], and returns the length that the receiver has to check.
    pub(super) fn take(headers: &mut HeaderMap, windows: &Windows) -> Length {
        if !windows.can_move() {
            // An earlier release passes the header on from a client or a service.
            headers.remove(LENGTH);
            return Length::Pinned;
        }
        if headers.contains_key(CONTENT_LENGTH) {
            return Length::Pinned;
        }
        if !headers.contains_key(LENGTH) {
            return Length::Unknown;
        }
        rename(headers, &LENGTH, &CONTENT_LENGTH);
        content_length(headers).ok().flatten().map_or(Length::Violated, Length::Remaining)
    }

    /// Counts a chunk of the body.
    pub(super) fn count(&mut self, bytes: usize) {
        if let Length::Remaining(left) = *self {
            *self = left.checked_sub(bytes as u64).map_or(Length::Violated, Length::Remaining);
        }
    }

    /// Records the end of the body.
    pub(super) fn end(&mut self) {
        if !self.allows_end() {
            *self = Length::Violated;
        }
    }

    /// Returns whether the body would be complete if it ended here.
    pub(super) fn allows_end(self) -> bool {
        matches!(self, Length::Unknown | Length::Pinned | Length::Remaining(0))
    }
}

/// Renames a header without changing the order of the headers.
fn rename(headers: &mut HeaderMap, from: &HeaderName, to: &HeaderName) {
    let all = std::mem::take(headers).into_iter();
    headers.extend(
        all.map(|(name, value)| (name.map(|name| if name == from { to.clone() } else { name }), value)),
    );
}
