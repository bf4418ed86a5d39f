//! The forwarding of a request body, with a replay buffer for retries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use http::{HeaderMap, HeaderName};
use piko_body::BodyStream;
use piko_policy::{Failure, remove_identity};
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::send::{ChunkPosition, Sender};
use piko_wire::framing::{Framing, MAX_UPGRADE_BODY, UPGRADE_BODY_TIMEOUT};
use piko_wire::headers;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::error::AttemptError;
use crate::downstream::client::Client;
use crate::downstream::exchange::BodyChunk;
use crate::proxy::aliases;
use crate::proxy::body::buffer::{advance_request, check_received};
use crate::proxy::body::response::{COALESCED_CHUNK, SMALL_CHUNK};
use crate::proxy::context::RequestContext;
use crate::proxy::reroutes::allowance::Upload;
use crate::route::MAX_RETRY_BUFFER;
use crate::route::transport::Abort as _;

/// How long a chunk waits for the upstream before its client is watched, which costs a read-ahead buffer.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// A request body and its replay buffer.
pub(crate) struct RequestBody {
    /// The chunks read so far, in order.
    buffered: Vec<Bytes>,
    buffered_bytes: usize,
    /// Whether the body has exceeded the replay buffer, or must not be sent again.
    overflowed: bool,
    /// The end of the body, once all of it has been read.
    ended: Option<End>,
    /// The names of the guarded headers, which a client must not send as trailers instead.
    forbidden_trailers: Vec<HeaderName>,
    /// The policies' filters for the current attempt.
    filters: Option<Box<BodyStream>>,
    /// The stream in which plugins transform what the client sends, and the policy's `max_body`. The replay buffer has
    /// the plugins' output.
    transformed: Option<(Box<BodyStream>, Option<u64>)>,
    /// The stream that plugins have seen, if none transforms it. It knows how their edits have changed the length.
    emptied: Option<Box<BodyStream>>,
    /// What the response hooks share with the upload, if the request can be rerouted.
    pub(super) shared: Option<Arc<Upload>>,
}

/// The end of a request body.
#[derive(Default)]
struct End {
    trailers: Option<HeaderMap>,
}

impl RequestBody {
    /// A body of which nothing has been read yet.
    fn unread() -> RequestBody {
        RequestBody {
            buffered: Vec::new(),
            buffered_bytes: 0,
            overflowed: false,
            ended: None,
            forbidden_trailers: Vec::new(),
            filters: None,
            transformed: None,
            emptied: None,
            shared: None,
        }
    }

    /// The body of a request that has none.
    fn empty() -> RequestBody {
        RequestBody { ended: Some(End::default()), ..RequestBody::unread() }
    }

    /// The body of an admitted request. `body` is the stream that plugins have seen, if any.
    pub(in crate::proxy) fn of(body: Option<Box<BodyStream>>, ctx: &RequestContext) -> RequestBody {
        let mut body = match body {
            Some(body) => {
                RequestBody::buffered(body, ctx.current.policy.as_ref().and_then(|state| state.max_length()))
            }
            None if matches!(ctx.head.body, Framing::Absent | Framing::Length(0)) => RequestBody::empty(),
            None => RequestBody::unread(),
        };
        if !body.is_empty() {
            body.forbidden_trailers = ctx.current.edits.guarded_names().cloned().collect();
        }
        if let Some(reroutes) = &ctx.reroutes {
            reroutes.upload.has_overflowed.store(false, Relaxed);
            body.shared = Some(reroutes.upload.clone());
        }
        body
    }

    /// A body that plugins have seen. What they have read can be replayed whatever its size. `limit` is `max_body`.
    fn buffered(mut body: Box<BodyStream>, limit: Option<u64>) -> RequestBody {
        let (data, ended) = body.take();
        let ended = ended.map(|trailers| End { trailers });
        let mut request = RequestBody { buffered_bytes: data.len(), ended, ..RequestBody::unread() };
        if !data.is_empty() {
            request.buffered = vec![data];
        }
        if body.is_transformed() {
            request.transformed = Some((body, limit));
        } else {
            request.emptied = Some(body);
        }
        request
    }

    /// Takes the body back for another admission. Returns `None` if a part of it is gone.
    pub(in crate::proxy) fn rewind(&mut self) -> Option<Box<BodyStream>> {
        let RequestBody { mut buffered, overflowed, ended, transformed, emptied, .. } =
            std::mem::replace(self, RequestBody::empty());
        // What is left must not pass for an empty body.
        self.overflowed = true;
        if overflowed {
            return None;
        }
        let mut body = transformed.map(|(body, _)| body).or(emptied).unwrap_or_default();
        let data = if buffered.len() == 1 { buffered.remove(0) } else { buffered.concat().into() };
        body.put_back(data, ended.map(|end| end.trailers));
        Some(body)
    }

    pub(crate) fn set_filters(&mut self, filters: Option<Box<BodyStream>>) {
        self.filters = filters;
    }

    /// Whether there is nothing to send after the request head.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffered.is_empty() && matches!(self.ended, Some(End { trailers: None }))
    }

    /// Whether everything read so far can be sent again.
    pub(crate) fn is_replayable(&self) -> bool {
        !self.overflowed
    }

    /// Rules out retries and fallbacks.
    pub(crate) fn forbid_replay(&mut self) {
        self.overflowed = true;
        if let Some(shared) = &self.shared {
            shared.has_overflowed.store(true, Relaxed);
        }
    }

    /// Buffers the entire body of an upgrade request, since a partial one is useless and retries need all of it.
    /// Trailers are dropped, because the new protocol has none.
    pub(super) async fn read_to_end(
        &mut self,
        client: &Client,
        idle_timeout: Option<Duration>,
    ) -> Result<Vec<Bytes>, AttemptError> {
        const { assert!(MAX_UPGRADE_BODY <= MAX_RETRY_BUFFER) };
        let deadline = Instant::now() + UPGRADE_BODY_TIMEOUT;
        while self.ended.is_none() && self.buffered_bytes <= MAX_UPGRADE_BODY {
            let left = deadline.saturating_duration_since(Instant::now());
            let timeout = Some(idle_timeout.map_or(left, |idle_timeout| idle_timeout.min(left)));
            if self.transformed.is_some() {
                self.read_transformed(client, timeout).await?;
                continue;
            }
            match client.read(timeout).await.map_err(AttemptError::Client)? {
                BodyChunk::Data(data) => self.buffer(&data),
                BodyChunk::Trailers(_) | BodyChunk::End => self.ended = Some(End::default()),
            }
        }
        if self.buffered_bytes > MAX_UPGRADE_BODY {
            return Err(AttemptError::fatal(Failure::UpgradeBodyTooLarge));
        }
        Ok(self.buffered.clone())
    }

    /// Sends the body, unless the request head has ended the stream, and then waits for a disconnect. Returns only if
    /// the client disconnects or times out. If the upstream stops reading, its response reports the cause.
    pub(super) async fn send(
        &mut self,
        client: &Client,
        stream: &mut Sender,
        progress: &Progress,
        idle_timeout: Option<Duration>,
        already_sent: bool,
    ) -> AttemptError {
        if !already_sent && let Err(error) = self.copy(client, stream, progress, idle_timeout).await {
            // A truncated body must not look complete.
            stream.cancel();
            return error;
        }
        self.drain_until_disconnect(client).await
    }

    /// Discards the rest of the body, then waits for the client to disconnect.
    pub(super) async fn drain_until_disconnect(&mut self, client: &Client) -> AttemptError {
        match self.discard(client).await {
            Ok(()) => AttemptError::Client(client.disconnected().await),
            Err(error) => error,
        }
    }

    /// Copies the body until it ends or the upstream stops accepting it.
    async fn copy(
        &mut self,
        client: &Client,
        stream: &mut Sender,
        progress: &Progress,
        idle_timeout: Option<Duration>,
    ) -> Result<(), AttemptError> {
        for chunk in self.buffered.clone() {
            if !self.send_chunk(client, stream, progress, chunk, ChunkPosition::NotLast).await? {
                return Ok(());
            }
        }

        while self.ended.is_none() && self.transformed.is_some() {
            let data = Box::pin(self.read_transformed(client, idle_timeout)).await?;
            progress.touch();
            if !data.is_empty()
                && !self.send_chunk(client, stream, progress, data, ChunkPosition::NotLast).await?
            {
                return Ok(());
            }
        }

        while self.ended.is_none() {
            let chunk = client.read(idle_timeout).await.map_err(AttemptError::Client)?;
            let Some(data) = self.data(chunk) else { break };
            progress.touch();
            let was_small = data.len() < SMALL_CHUNK;
            let data = self.coalesce(client, data)?;
            let was_coalesced = was_small && data.len() >= SMALL_CHUNK;
            self.buffer(&data);

            let end = self.ended.is_none() && client.body_ended();
            if end {
                self.ended = Some(End::default());
            }
            let position = ChunkPosition::last_if(end);
            if !self.send_chunk(client, stream, progress, data, position).await? {
                return Ok(());
            }
            progress.touch();
            if end {
                return Ok(());
            }
            if was_coalesced {
                // Coalescing single bytes takes thousands of reads and more may be ready, so let other tasks run.
                yield_now().await;
            }
        }

        progress.touch();
        self.send_end(stream);
        Ok(())
    }

    /// Ends the upstream's stream, with the trailers that the service may see.
    fn send_end(&mut self, stream: &mut Sender) {
        if let Some(End { trailers: Some(trailers) }) = &mut self.ended {
            aliases::remove_trailers(trailers, &self.forbidden_trailers);
        }
        // If the upstream stopped reading, its response reports the cause.
        let _ = match &self.ended {
            Some(End { trailers: Some(trailers) }) if !trailers.is_empty() => {
                stream.trailers(trailers.clone())
            }
            _ => stream.finish(),
        };
    }

    /// Sends a chunk, and returns `false` if the upstream has stopped reading. Fails if the client disconnects while
    /// the chunk is stalled. The rest of its body may be in the socket's buffer, and would otherwise reach the service
    /// after an outage.
    async fn send_chunk(
        &mut self,
        client: &Client,
        stream: &mut Sender,
        progress: &Progress,
        data: Bytes,
        position: ChunkPosition,
    ) -> Result<bool, AttemptError> {
        let disconnected = async {
            Box::pin(sleep(STALLED_AFTER)).await;
            client.until_reset().await
        };
        tokio::select! {
            biased;
            sent = send_filtered(&mut self.filters, stream, progress, data, position) => sent,
            error = disconnected => Err(AttemptError::Client(error)),
        }
    }

    /// Advances a transformed body by one step, and returns its output, which may be empty. It is cancel safe.
    async fn read_transformed(
        &mut self,
        client: &Client,
        idle_timeout: Option<Duration>,
    ) -> Result<Bytes, AttemptError> {
        let Some((body, limit)) = &mut self.transformed else { return Ok(Bytes::new()) };
        let advanced =
            advance_request(body, client, idle_timeout).await.and_then(|()| check_received(body, *limit));
        advanced.map_err(|error| match Failure::of(&error) {
            // These are neither the upstream's fault nor worth a retry.
            failure @ (Failure::Plugin | Failure::PluginBackend | Failure::BodyTooLarge) => {
                AttemptError::fatal(failure)
            }
            _ => AttemptError::Client(error),
        })?;

        let (data, ended) = body.take();
        self.ended = ended.map(|trailers| End { trailers });
        if let Some(End { trailers: Some(trailers) }) = &mut self.ended {
            headers::strip_trailers(trailers);
        }
        self.buffer(&data);
        Ok(data)
    }

    /// Coalesces small chunks that are ready, because h2 closes the whole tunnel when too many tiny frames queue up for
    /// a slow service. If the body ends meanwhile, that is recorded in `ended`.
    fn coalesce(&mut self, client: &Client, first: Bytes) -> Result<Bytes, AttemptError> {
        if first.len() >= SMALL_CHUNK || client.body_ended() {
            return Ok(first);
        }
        let mut all = BytesMut::from(&*first);
        while all.len() < COALESCED_CHUNK && self.ended.is_none() && !client.body_ended() {
            let Some(chunk) = tokio::task::unconstrained(client.read(None)).now_or_never() else { break };
            if let Some(more) = self.data(chunk.map_err(AttemptError::Client)?) {
                all.extend_from_slice(&more);
            }
        }
        Ok(all.freeze())
    }

    /// Returns a chunk's data, or records the end of the body and its sanitized trailers and returns `None`.
    fn data(&mut self, chunk: BodyChunk) -> Option<Bytes> {
        match chunk {
            BodyChunk::Data(data) => return Some(data),
            BodyChunk::Trailers(mut trailers) => {
                headers::strip_trailers(&mut trailers);
                remove_identity(&mut trailers);
                self.ended = Some(End { trailers: Some(trailers) });
            }
            BodyChunk::End => self.ended = Some(End::default()),
        }
        None
    }

    /// Adds a chunk to the replay buffer, or gives the buffer up if the body has outgrown it.
    fn buffer(&mut self, data: &Bytes) {
        self.buffered_bytes += data.len();
        if self.overflowed || self.buffered_bytes > MAX_RETRY_BUFFER {
            self.forbid_replay();
            self.buffered.clear();
            return;
        }
        match self.buffered.last_mut().filter(|last| last.len() + data.len() <= SMALL_CHUNK) {
            // Stored separately, one-byte chunks would cost dozens of bytes each.
            Some(last) => *last = [&**last, &**data].concat().into(),
            None => self.buffered.push(data.clone()),
        }
    }

    /// Keeps reading after the upstream has stopped, because some clients only read the response after sending
    /// everything.
    async fn discard(&mut self, client: &Client) -> Result<(), AttemptError> {
        if self.transformed.is_some() {
            return Box::pin(self.discard_transformed(client)).await;
        }
        while self.ended.is_none() {
            let chunk = client.read(None).await.map_err(AttemptError::Client)?;
            if let Some(data) = self.data(chunk) {
                // Keep buffering: the response may report that no service saw the request, which allows a retry.
                self.buffer(&data);
            }
        }
        // A retry without the body has not read it, although `ended` is set.
        if self.shared.is_some() { Box::pin(skip_rest(client)).await } else { Ok(()) }
    }

    /// Discards a transformed body, and transforms only as much of it as a retry could use. A plugin may also have
    /// ended the body before the client has.
    async fn discard_transformed(&mut self, client: &Client) -> Result<(), AttemptError> {
        while self.ended.is_none() && !self.overflowed {
            self.read_transformed(client, None).await?;
        }
        self.ended.get_or_insert_default();
        self.emptied = self.transformed.take().map(|(body, _)| body);
        skip_rest(client).await
    }
}

/// Reads and drops whatever the client has yet to send.
async fn skip_rest(client: &Client) -> Result<(), AttemptError> {
    while !client.body_ended() {
        let chunk = client.read(None).await.map_err(AttemptError::Client)?;
        if !matches!(chunk, BodyChunk::Data(_)) {
            break;
        }
    }
    Ok(())
}

/// Sends a chunk through the body's filters, if it has any. Returns `false` if the upstream has stopped reading.
pub(super) async fn send_filtered(
    filters: &mut Option<Box<BodyStream>>,
    stream: &mut Sender,
    progress: &Progress,
    data: Bytes,
    position: ChunkPosition,
) -> Result<bool, AttemptError> {
    let Some(filters) = filters else { return Ok(stream.data(data, position).await.is_ok()) };
    filters.push(data);
    if position == ChunkPosition::Last {
        filters.close(None);
    }
    // The loop is boxed so that it does not inflate every request's future.
    Box::pin(async {
        while filters.run_filters().await.map_err(|error| AttemptError::fatal(error.into()))? {
            if stream.data(filters.take_data(), ChunkPosition::last_if(filters.is_complete())).await.is_err()
            {
                return Ok(false);
            }
            progress.touch();
        }
        Ok(true)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A trickled body must not cost a `Bytes` (32 bytes) per byte.
    #[test]
    fn single_bytes_are_buffered_in_few_chunks() {
        let mut upload = RequestBody::unread();
        let body: Vec<u8> = (0..MAX_RETRY_BUFFER).map(|n| n as u8).collect();
        for byte in body.chunks(1) {
            upload.buffer(&Bytes::copy_from_slice(byte));
        }
        assert!(upload.is_replayable() && upload.buffered.concat() == body);
        assert!(upload.buffered.len() <= MAX_RETRY_BUFFER / SMALL_CHUNK);
    }
}
