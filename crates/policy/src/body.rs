//! The chain of filters that a body passes as it streams.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::Bytes;

use crate::failure::Failure;

/// The bytes that a chain filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// A request body.
    Request,
    /// What a client sends on a WebSocket, a TCP connection or a UDP flow.
    Upgraded,
    /// Anything on its way to the client.
    Response,
}

/// One filter of one body. It takes a chunk only when it is empty, so a slow filter applies backpressure.
pub trait BodyFilter: Send + Sync {
    /// Takes the next chunk.
    ///
    /// # Errors
    /// A failure aborts the message.
    fn push(&mut self, chunk: Bytes) -> Result<(), Failure>;

    /// Releases some of its output. Called only while it is not empty.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Bytes>;

    /// Whether all output of the last chunk has been released.
    fn is_empty(&self) -> bool;
}

/// The filters of one body, in order. It is never empty: a body without filters has no chain.
pub struct BodyFilters(Vec<Box<dyn BodyFilter>>);

impl BodyFilters {
    /// Builds the chain that `add` fills. Returns `None` if it adds no filter.
    pub(crate) fn build(add: impl FnOnce(&mut BodyFilters)) -> Option<BodyFilters> {
        let mut chain = BodyFilters(Vec::new());
        add(&mut chain);
        (!chain.0.is_empty()).then_some(chain)
    }

    pub(crate) fn add(&mut self, filter: impl BodyFilter + 'static) {
        self.0.push(Box::new(filter));
    }

    /// Starts on a chunk. The chain must be empty.
    ///
    /// # Errors
    /// If a filter rejects the body.
    pub fn push(&mut self, chunk: Bytes) -> Result<(), Failure> {
        self.0.first_mut().map_or(Ok(()), |first| first.push(chunk))
    }

    /// Whether all output has been released.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|filter| filter.is_empty())
    }

    /// The next output, which is empty if the chain is. Cancel safe.
    ///
    /// # Errors
    /// If a filter rejects the body.
    pub async fn next(&mut self) -> Result<Bytes, Failure> {
        poll_fn(|cx| {
            // The last filter with output goes first, so the one after it is empty.
            while let Some(at) = self.0.iter().rposition(|filter| !filter.is_empty()) {
                let chunk = ready!(self.0[at].poll_next(cx));
                match self.0.get_mut(at + 1) {
                    Some(next) => next.push(chunk)?,
                    None => return Poll::Ready(Ok(chunk)),
                }
            }
            Poll::Ready(Ok(Bytes::new()))
        })
        .await
    }
}
