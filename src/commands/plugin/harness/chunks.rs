//! A body that arrives in given chunks.

use std::collections::VecDeque;

use bytes::Bytes;
use http::HeaderMap;
use piko_plugin_host::{BodyError, BodyStream, PluginError, ReadBody};

#[derive(Default)]
pub(crate) struct Chunks {
    stream: BodyStream,
    rest: VecDeque<Bytes>,
    trailers: HeaderMap,
    /// A plugin has read all of it before editing it.
    is_buffered: bool,
}

impl Chunks {
    pub(crate) fn new(chunks: impl IntoIterator<Item = Bytes>, trailers: HeaderMap) -> Chunks {
        let rest = chunks.into_iter().filter(|chunk| !chunk.is_empty()).collect();
        let mut body = Chunks { stream: BodyStream::default(), rest, trailers, is_buffered: false };
        body.close_at_end();
        body
    }

    /// A copy of a request body that has not been read.
    pub(super) fn restart(&self) -> Chunks {
        Chunks::new(self.rest.iter().cloned(), HeaderMap::new())
    }

    pub(super) fn was_buffered(&self) -> bool {
        self.is_buffered
    }

    pub(super) fn len(&self) -> u64 {
        self.rest.iter().map(|chunk| chunk.len() as u64).sum()
    }

    fn close_at_end(&mut self) {
        if self.rest.is_empty() {
            self.stream.close(Some(std::mem::take(&mut self.trailers)));
        }
    }

    async fn advance(&mut self) -> Result<(), PluginError> {
        if !self.stream.advance().await? {
            self.stream.push(self.rest.pop_front().unwrap_or_default());
            self.close_at_end();
        }
        Ok(())
    }

    /// The chunks and trailers that the recipient gets, unless a plugin has made a `replacement`.
    pub(super) async fn finish(
        mut self,
        replacement: Option<Bytes>,
    ) -> Result<(Vec<Bytes>, HeaderMap), PluginError> {
        let mut chunks = Vec::from_iter(replacement);
        if !chunks.is_empty() {
            return Ok((chunks, HeaderMap::new()));
        }
        loop {
            let (data, end) = self.stream.take();
            chunks.extend((!data.is_empty()).then_some(data));
            if let Some(trailers) = end {
                return Ok((chunks, trailers.unwrap_or_default()));
            }
            self.advance().await?;
        }
    }
}

impl ReadBody for Chunks {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        self.fill(max).await?;
        self.stream.read(max).await
    }

    async fn fill(&mut self, max: usize) -> Result<(), BodyError> {
        while !self.stream.is_complete() && self.stream.ready().len() <= max {
            self.advance().await.map_err(|_| BodyError::Unreadable)?;
        }
        self.is_buffered |= self.stream.is_complete() && self.stream.ready().len() <= max;
        Ok(())
    }

    fn stream(&mut self) -> Option<&mut BodyStream> {
        Some(&mut self.stream)
    }
}
