//! A body on its way through the plugins. It does no I/O: the node pushes what it receives, and takes what is ready.

use bytes::Bytes;
use http::HeaderMap;

use super::transform::{Pending, Transform};
use crate::failure::PluginError;

/// The part of a body that is ready to be sent, and the transforms that the rest still has to pass.
#[derive(Default)]
pub struct BodyStream {
    ready: Pending,
    /// In the order that the body passes them.
    transforms: Vec<Transform>,
    /// No more input is expected or wanted.
    is_closed: bool,
    received: u64,
    /// By how many bytes edits have changed the length.
    growth: Option<i64>,
    is_transformed: bool,
}

impl BodyStream {
    /// A whole body.
    pub fn complete(data: Bytes) -> BodyStream {
        let mut stream = BodyStream::default();
        stream.push(data);
        stream.close(None);
        stream
    }

    /// Adds received bytes.
    pub fn push(&mut self, data: Bytes) {
        if !self.is_closed {
            self.received += data.len() as u64;
            self.input().push(data);
        }
    }

    /// Ends the input.
    pub fn close(&mut self, trailers: Option<HeaderMap>) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.input().end = Some(trailers);
        }
    }

    fn input(&mut self) -> &mut Pending {
        self.transforms.first_mut().map_or(&mut self.ready, |first| &mut first.input)
    }

    /// Runs the transforms until more bytes or the end are ready. Returns `false` if that takes more input. Cancel safe.
    ///
    /// # Errors
    /// If a transform has failed. The message must be aborted.
    pub async fn advance(&mut self) -> Result<bool, PluginError> {
        // The last transform with input goes first, so each holds at most the output of one call.
        while let Some(at) = self.transforms.iter().rposition(Transform::has_work) {
            tokio::task::coop::consume_budget().await;
            let (data, end) = self.transforms[at].step().await?;
            let (has_output, is_last) = (!data.is_empty() || end.is_some(), at + 1 == self.transforms.len());
            let next = self.transforms.get_mut(at + 1).map_or(&mut self.ready, |next| &mut next.input);
            next.push(data);
            if end.is_some() {
                (next.end, self.is_closed) = (end, true);
                self.transforms.drain(..=at);
            }
            if has_output && is_last {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The bytes that are ready.
    pub fn ready(&self) -> &[u8] {
        &self.ready.data
    }

    /// Whether nothing follows the bytes that are ready.
    pub fn is_complete(&self) -> bool {
        self.is_closed && self.transforms.is_empty()
    }

    /// Whether a plugin has transformed the body or still does.
    pub fn is_transformed(&self) -> bool {
        self.is_transformed
    }

    /// Whether a plugin has transformed the body, or replaced its start.
    pub fn is_edited(&self) -> bool {
        self.is_transformed || self.growth.is_some()
    }

    /// The number of bytes that have been pushed.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// The length after all edits, if it is known, given the length that the sender has declared. Call it before
    /// [`BodyStream::take`].
    pub fn length(&self, declared: Option<u64>) -> Option<u64> {
        match self.is_transformed {
            true => self.is_complete().then_some(self.ready.data.len() as u64),
            false => declared?.checked_add_signed(self.growth.unwrap_or_default()),
        }
    }

    /// Removes the bytes that are ready. If they end the body, also returns that, with the trailers if any.
    pub fn take(&mut self) -> (Bytes, Option<Option<HeaderMap>>) {
        let Pending { data, end } = std::mem::take(&mut self.ready);
        (data.freeze(), end)
    }

    /// Replaces the first `len` bytes that are ready.
    pub(super) fn splice(&mut self, len: usize, replacement: &[u8]) {
        let rest = self.ready.data.get(len..).unwrap_or_default();
        self.ready.data = Bytes::from([replacement, rest].concat()).into();
        *self.growth.get_or_insert_default() += replacement.len() as i64 - len as i64;
    }

    /// Sends the whole body through a transform, including the bytes that were ready.
    pub(super) fn add(&mut self, mut transform: Transform) {
        transform.input = std::mem::take(&mut self.ready);
        self.transforms.push(transform);
        self.is_transformed = true;
    }
}
