//! A body on its way through its filters. It does no I/O: the node pushes what it receives, and takes what is ready.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::HeaderMap;

use crate::filter::{BodyFilter, Chunk, FilterError, MAX_CHUNK};

/// A buffer that outgrows this is reserved whole, instead of being copied at each doubling. Unused pages cost nothing.
const RESERVE_AFTER: usize = 512 << 10;

/// The part of a body that is ready to be sent, and the filters that the rest still has to pass.
#[derive(Default)]
pub struct BodyStream {
    ready: Chunk,
    /// The filters in the order that the body passes them, each with its pending input.
    filters: Vec<(Chunk, Box<dyn BodyFilter>)>,
    /// Whether the input has ended, or a filter wants no more of it.
    is_closed: bool,
    received: u64,
    /// The number of bytes by which [`BodyStream::splice`] has changed the length, if it has been called.
    growth: Option<i64>,
    is_transformed: bool,
    /// The number of bytes handled since the task last yielded.
    work: usize,
    buffering: Option<Buffering>,
}

/// The result of polling the filters once.
enum Step {
    /// More bytes or the end are ready.
    Ready,
    /// A filter has made progress, but nothing new has passed the last one.
    Advanced,
    NeedsInput,
}

/// The arguments of [`BodyStream::buffer`].
struct Buffering {
    max: usize,
    on_growth: Box<dyn Fn(usize) + Send + Sync>,
}

impl BodyStream {
    /// Creates a stream that already holds the whole body.
    pub fn complete(data: Bytes) -> BodyStream {
        let mut stream = BodyStream::default();
        stream.push(data);
        stream.close(None);
        stream
    }

    /// Sends the whole body through a filter that keeps its bytes, including those that were ready.
    pub fn add(&mut self, filter: impl BodyFilter + 'static) {
        self.filters.push((std::mem::take(&mut self.ready), Box::new(filter)));
    }

    /// Sends the whole body through a filter that changes its bytes, including those that were ready.
    pub fn transform(&mut self, filter: impl BodyFilter + 'static) {
        self.add(filter);
        self.is_transformed = true;
    }

    /// Announces that about `max` bytes will be kept ready. `on_growth` is called with the number of ready bytes as
    /// they arrive, until they are taken.
    pub fn buffer(&mut self, max: usize, on_growth: impl Fn(usize) + Send + Sync + 'static) {
        self.buffering = Some(Buffering { max, on_growth: Box::new(on_growth) });
    }

    /// Adds received bytes.
    pub fn push(&mut self, data: Bytes) {
        if !self.is_closed {
            self.received += data.len() as u64;
            self.deliver(0, Chunk { data, end: None });
        }
    }

    /// Ends the input.
    pub fn close(&mut self, trailers: Option<HeaderMap>) {
        if !self.is_closed {
            self.deliver(0, Chunk { data: Bytes::new(), end: Some(trailers) });
        }
    }

    /// Appends to the input of the filter at this position, or after the last to what is ready.
    fn deliver(&mut self, at: usize, Chunk { data, end }: Chunk) {
        let buffering = if at == self.filters.len() { self.buffering.as_ref() } else { None };
        let to = self.filters.get_mut(at).map_or(&mut self.ready, |(input, _)| input);
        self.work += data.len();
        if to.data.is_empty() {
            to.data = data;
        } else if !data.is_empty() {
            // This conversion does not copy an unshared buffer.
            let mut all = BytesMut::from(std::mem::take(&mut to.data));
            if let Some(Buffering { max, .. }) = buffering
                && all.len() > RESERVE_AFTER
            {
                all.reserve((max + RESERVE_AFTER).saturating_sub(all.len()));
            }
            all.extend_from_slice(&data);
            to.data = all.freeze();
        }
        if let Some(buffering) = buffering {
            (buffering.on_growth)(to.data.len());
        }

        if end.is_some() {
            to.end = end;
            self.is_closed = true;
            self.filters.drain(..at);
        }
    }

    /// Polls the last filter that has work, so that each filter holds at most one output.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<Result<Step, FilterError>> {
        for at in (0..self.filters.len()).rev() {
            let (input, filter) = &mut self.filters[at];
            let before = input.data.len();
            let polled = filter.poll(cx, input);
            self.work += before - input.data.len();
            if let Some(output) = ready!(polled)? {
                let is_ready = at + 1 == self.filters.len() && !output.is_empty();
                self.deliver(at + 1, output);
                return Poll::Ready(Ok(if is_ready { Step::Ready } else { Step::Advanced }));
            }
        }
        Poll::Ready(Ok(Step::NeedsInput))
    }

    /// Runs the filters until more bytes or the end are ready. Returns `false` if that takes more input. It is cancel
    /// safe.
    ///
    /// # Errors
    /// If a filter has failed. The message must be aborted.
    pub async fn run_filters(&mut self) -> Result<bool, FilterError> {
        loop {
            if self.work >= MAX_CHUNK {
                self.work = 0;
                tokio::task::yield_now().await;
            }
            match poll_fn(|cx| self.poll_step(cx)).await? {
                Step::Ready => return Ok(true),
                Step::Advanced => {}
                Step::NeedsInput => return Ok(false),
            }
        }
    }

    /// Awaits more input, after [`BodyStream::run_filters`] has returned `false`.
    ///
    /// # Errors
    /// If a filter fails meanwhile, as a transform does when it is evicted.
    pub async fn idle<T>(&mut self, input: impl Future<Output = T>) -> Result<T, FilterError> {
        let mut input = std::pin::pin!(input);
        poll_fn(|cx| {
            let _ = self.poll_step(cx)?;
            input.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// The bytes that are ready.
    pub fn ready(&self) -> &[u8] {
        &self.ready.data
    }

    /// The bytes that are ready, in a form that can be shared without a copy.
    pub fn ready_bytes(&self) -> &Bytes {
        &self.ready.data
    }

    /// Whether any filter has yet to see the end.
    pub fn has_filters(&self) -> bool {
        !self.filters.is_empty()
    }

    /// Whether nothing follows the bytes that are ready.
    pub fn is_complete(&self) -> bool {
        self.is_closed && !self.has_filters()
    }

    /// Whether the body is complete, and has neither bytes nor trailers left.
    pub fn is_empty(&self) -> bool {
        self.is_complete() && self.ready.data.is_empty() && !matches!(self.ready.end, Some(Some(_)))
    }

    /// Whether a filter has changed the body or still does.
    pub fn is_transformed(&self) -> bool {
        self.is_transformed
    }

    /// Whether the body is transformed, or its start was replaced.
    pub fn is_edited(&self) -> bool {
        self.is_transformed || self.growth.is_some()
    }

    /// Whether the body is complete and has trailers.
    pub fn has_trailers(&self) -> bool {
        matches!(self.ready.end, Some(Some(_)))
    }

    /// The number of bytes that have been pushed.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// The length after all edits, if it is known, given the length that the sender has declared. Call it before
    /// [`BodyStream::take`].
    pub fn length(&self, declared: Option<u64>) -> Option<u64> {
        if !self.is_transformed {
            return declared?.checked_add_signed(self.growth.unwrap_or_default());
        }
        if self.is_complete() { Some(self.ready.data.len() as u64) } else { None }
    }

    /// Removes the bytes that are ready.
    pub fn take_data(&mut self) -> Bytes {
        self.buffering = None;
        std::mem::take(&mut self.ready.data)
    }

    /// Removes the bytes that are ready. The second value is `Some` if they end the body, and then holds the trailers,
    /// if any.
    pub fn take(&mut self) -> (Bytes, Option<Option<HeaderMap>>) {
        (self.take_data(), self.ready.end.take())
    }

    /// Undoes [`BodyStream::take`]. `data` may go on with bytes that were received since.
    pub fn put_back(&mut self, data: Bytes, end: Option<Option<HeaderMap>>) {
        self.is_closed |= end.is_some();
        if !self.is_edited() {
            self.received = data.len() as u64;
        }
        self.ready = Chunk { data, end };
    }

    /// Returns a copy that shares the bytes, or `None` while a filter holds a part of them.
    pub fn try_clone(&self) -> Option<BodyStream> {
        if self.has_filters() {
            return None;
        }
        let ready = Chunk { data: self.ready.data.clone(), end: self.ready.end.clone() };
        Some(BodyStream { ready, filters: Vec::new(), buffering: None, ..*self })
    }

    /// Replaces the first `len` bytes that are ready.
    pub fn splice(&mut self, len: usize, replacement: &[u8]) {
        crate::metadata::remove_trailing_digests(&mut self.ready);
        self.ready.data = [replacement, self.ready.data.get(len..).unwrap_or_default()].concat().into();
        *self.growth.get_or_insert_default() += replacement.len() as i64 - len as i64;
    }
}
