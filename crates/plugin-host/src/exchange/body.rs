//! The buffering and editing of a body for the plugins.

use bytes::Bytes;
use piko_body::{BodyFilter, BodyStream};

use crate::call::failure::Failed;
use crate::call::subject::Subject;
use crate::isolation::stalled::Buffer;
use crate::node::shared::Cause;
use crate::version::Version;

/// A body that can be buffered. No plugin instance is held meanwhile.
pub trait ReadBody: Send {
    /// Reads the whole body, or stops once it exceeds `max` bytes. A later call continues with a new limit.
    fn read(&mut self, max: usize) -> impl Future<Output = Result<Bytes, BodyError>> + Send;

    /// Fills [`ReadBody::stream`] until it is complete or has more than `max` bytes ready.
    fn fill(&mut self, _max: usize) -> impl Future<Output = Result<(), BodyError>> + Send {
        async { Ok(()) }
    }

    /// Returns the buffer that the reads fill. Without one, plugins can neither read the start of the body nor
    /// transform it.
    fn stream(&mut self) -> Option<&mut BodyStream> {
        None
    }

    /// The host calls this before a plugin's edit replaces or transforms the bytes, which a retry may need.
    fn before_edit(&mut self) {}
}

/// A failure to buffer a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyError {
    /// The body exceeds the limit.
    TooLarge,
    /// The body was truncated or timed out.
    Unreadable,
}

impl ReadBody for Bytes {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        if self.len() > max { Err(BodyError::TooLarge) } else { Ok(self.clone()) }
    }
}

impl ReadBody for BodyStream {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        self.fill(max).await?;
        if self.ready().len() > max { Err(BodyError::TooLarge) } else { Ok(self.ready_bytes().clone()) }
    }

    /// Fills the stream only from the input that has already been pushed.
    async fn fill(&mut self, max: usize) -> Result<(), BodyError> {
        while self.ready().len() <= max {
            let has_advanced = self.advance().await.map_err(|_| BodyError::Unreadable)?;
            if !has_advanced {
                break;
            }
        }
        Ok(())
    }

    fn stream(&mut self) -> Option<&mut BodyStream> {
        Some(self)
    }
}

/// A body, and the replacement that an earlier plugin has made for all of it.
pub(super) struct EditedBody<'a, B> {
    pub(super) source: &'a mut B,
    pub(super) replacement: &'a mut Option<Bytes>,
}

/// The body that a hook receives, or its start.
pub(super) struct Buffered {
    pub(super) data: Bytes,
    pub(super) is_partial: bool,
    /// The body's share of the plugin's buffer limit. It is held during the call too, because the call may queue.
    buffer: Buffer,
}

/// What a call has received of a message.
#[derive(Clone, Copy)]
pub(super) enum HookInput<'a> {
    HeadOnly,
    Body(&'a Buffered),
}

impl<'a> HookInput<'a> {
    pub(super) fn body(self) -> Option<&'a Buffered> {
        match self {
            HookInput::HeadOnly => None,
            HookInput::Body(received) => Some(received),
        }
    }
}

impl Buffered {
    /// Records in the subject of a call that it receives this body.
    pub(super) fn describe_in(&self, subject: Subject) -> Subject {
        Subject { is_partial: self.is_partial, ..subject.with_body(&self.data) }
    }
    /// Awaits the hook's call, unless the body is evicted first.
    pub(super) async fn during<T>(
        &self,
        plugin: &Version,
        call: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        // The meter records the body's present size, which decoding may have changed.
        self.buffer.meter()(self.data.len());
        self.buffer.evicted.run_until_cancelled(call).await.ok_or_else(|| plugin.evicted("buffered body"))?
    }
}

impl<B: ReadBody> EditedBody<'_, B> {
    /// Reads the body, or its start if that is allowed, within the plugin's limits. The outer error is a failure of the
    /// plugin, and the inner one a fault of the body.
    pub(super) async fn buffer(
        &mut self,
        plugin: &Version,
        allows_partial: bool,
    ) -> Result<Result<Buffered, BodyError>, Failed> {
        let pool = plugin.pool.as_ref().ok_or_else(|| Failed::new(Cause::Loading, ""))?;
        let buffer = pool.factory.wait_limits.buffers.enter();
        let max = plugin.config.max_body.0 as usize;
        if let Some(stream) = self.source.stream() {
            stream.buffer(max, buffer.meter());
        }

        let read = buffer.evicted.run_until_cancelled(self.read(max, allows_partial)).await;
        let read = read.ok_or_else(|| plugin.evicted("buffered body"))?;
        Ok(read.map(|(data, is_partial)| Buffered { data, is_partial, buffer }))
    }

    /// Returns at most `max` bytes, and whether more of the body follows.
    async fn read(&mut self, max: usize, allows_partial: bool) -> Result<(Bytes, bool), BodyError> {
        let (data, is_partial) = match &*self.replacement {
            Some(whole) => (whole.slice(..whole.len().min(max)), whole.len() > max),
            None if allows_partial && self.source.stream().is_some() => {
                self.source.fill(max).await?;
                let ready =
                    self.source.stream().map(|stream| stream.ready_bytes().clone()).unwrap_or_default();
                (ready.slice(..ready.len().min(max)), ready.len() > max)
            }
            None => (self.source.read(max).await?, false),
        };
        if is_partial && !allows_partial { Err(BodyError::TooLarge) } else { Ok((data, is_partial)) }
    }

    /// Replaces the bytes that a hook has received.
    pub(super) fn replace(&mut self, received: &Buffered, new: Bytes) {
        let len = received.data.len();
        if !received.is_partial {
            *self.replacement = Some(new);
        } else if let Some(whole) = self.replacement {
            *whole = [&new, &whole[len..]].concat().into();
        } else if let Some(stream) = self.source.stream() {
            stream.splice(len, &new);
        }
    }

    /// Whether the body is known to have no bytes.
    pub(super) fn is_empty(&mut self) -> bool {
        match &self.replacement {
            Some(whole) => whole.is_empty(),
            None => {
                self.source.stream().is_some_and(|stream| stream.is_complete() && stream.ready().is_empty())
            }
        }
    }

    /// Streams the body through a filter. A replacement becomes the stream's input first.
    pub(super) fn transform(&mut self, transform: impl BodyFilter + 'static) -> Result<(), Failed> {
        let stream =
            self.source.stream().ok_or_else(|| Failed::new(Cause::Invalid, "cannot transform this body"))?;
        if let Some(whole) = self.replacement.take() {
            *stream = BodyStream::complete(whole);
        }
        stream.transform(transform);
        Ok(())
    }
}
