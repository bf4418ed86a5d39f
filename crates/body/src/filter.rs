//! The interface of a body filter.

use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;

/// Maximum bytes that a filter computes on at a time: about a millisecond's worth.
pub const MAX_CHUNK: usize = 64 << 10;

/// Consecutive bytes of a body.
#[derive(Debug, Default)]
pub struct Chunk {
    /// May be empty.
    pub data: Bytes,
    /// Set if they end the body, with its trailers if any.
    pub end: Option<Option<HeaderMap>>,
}

impl Chunk {
    /// Whether it has neither data nor the end.
    pub fn is_empty(&self) -> bool {
        self.data.is_empty() && self.end.is_none()
    }

    /// Removes up to `max` bytes, and the end if nothing else is left. Returns `None` if it is empty.
    pub fn split(&mut self, max: usize) -> Option<Chunk> {
        match self.data.len() > max {
            true => Some(Chunk { data: self.data.split_to(max), end: None }),
            false => (!self.is_empty()).then(|| std::mem::take(self)),
        }
    }
}

/// Why a filter aborts its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterError {
    /// The body exceeds a limit.
    TooLarge,
    /// A plugin has failed, or its input does not decode.
    Plugin,
    /// A plugin's backend has failed.
    PluginBackend,
    /// An encoder could not allocate memory.
    Internal,
}

/// A filter's next output, or `None` if that takes more input.
pub type Filtered = Poll<Result<Option<Chunk>, FilterError>>;

/// One filter of one body.
pub trait BodyFilter: Send + Sync {
    /// Makes one step on `input`, which may be empty. More arrives only after `None`, so a slow filter applies
    /// backpressure. It is not polled after it has returned the end.
    fn poll(&mut self, cx: &mut Context<'_>, input: &mut Chunk) -> Filtered;
}
