//! The interface of a body filter.

use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;

/// The maximum number of bytes that a filter processes at a time, which takes about a millisecond.
pub const MAX_CHUNK: usize = 64 << 10;

/// Consecutive bytes of a body.
#[derive(Debug, Default)]
pub struct Chunk {
    /// The bytes, of which there may be none.
    pub data: Bytes,
    /// The end of the body, if this chunk is the last. The inner value is the trailers, if there are any.
    pub end: Option<Option<HeaderMap>>,
}

impl Chunk {
    /// Whether the chunk has neither data nor the end.
    pub fn is_empty(&self) -> bool {
        self.data.is_empty() && self.end.is_none()
    }

    /// Removes up to `max` bytes, and the end if nothing else is left. Returns `None` if the chunk is empty.
    pub fn split(&mut self, max: usize) -> Option<Chunk> {
        if self.is_empty() {
            None
        } else if self.data.len() > max {
            Some(Chunk { data: self.data.split_to(max), end: None })
        } else {
            Some(std::mem::take(self))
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
    /// Processes a part of `input`, which may be empty. More input arrives only after the filter has returned `None`,
    /// so a slow filter applies backpressure. A filter is not polled after it has returned the end.
    fn poll(&mut self, cx: &mut Context<'_>, input: &mut Chunk) -> Filtered;
}
