//! The reader of a response body on a tunnel stream.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use http::HeaderMap;
use piko_body::{BodyStream, FilterError, MAX_CHUNK};
use piko_policy::Failure;
use piko_tunnel::stream::receive::{ReceiveError, Receiver, StallWatch};
use piko_wire::headers;
use tokio::time::timeout;

use crate::route::transport::is_graceful_end;

/// Chunks below this many bytes are coalesced with others that are ready.
pub(crate) const SMALL_CHUNK: usize = 1 << 10;
/// The approximate size of a coalesced chunk, in bytes, which is that of one HTTP/2 frame.
pub(crate) const COALESCED_CHUNK: usize = 16 << 10;
/// How long an encoder waits for the rest of a small body. A busy agent sends it within a few of its polls.
const GATHER_TIMEOUT: Duration = Duration::from_millis(50);

/// A response body. A chunk's window is released when the next one is requested, so a slow client applies backpressure
/// to the service and no buffer grows in between.
pub(crate) struct ResponseBody {
    /// The upstream's stream. It is dropped once the chain needs no more of it, which cancels the stream.
    source: Option<Source>,
    chain: Option<Box<BodyStream>>,
}

/// The upstream's bytes.
struct Source {
    body: Receiver,
    /// An error to report after the data that preceded it.
    error: Option<ReceiveError>,
}

/// The next item of a response body.
pub(crate) enum Next {
    /// A chunk of data. `end` is whether it ends the body, which then has no trailers.
    Data { data: Bytes, end: bool },
    /// The end of the body, with its trailers if any.
    End(Option<HeaderMap>),
}

/// Why a response body ended early.
#[derive(Debug)]
pub(crate) enum BodyError {
    Receive(ReceiveError),
    Filter(Failure),
}

impl From<FilterError> for BodyError {
    fn from(error: FilterError) -> BodyError {
        BodyError::Filter(error.into())
    }
}

impl ResponseBody {
    pub(crate) fn new(body: Receiver, chain: Option<Box<BodyStream>>) -> ResponseBody {
        let chain = if body.is_end_stream() { None } else { chain };
        ResponseBody { chain, source: Some(Source { body, error: None }) }
    }

    /// A body that takes the place of the upstream's.
    pub(crate) fn complete(data: Bytes) -> ResponseBody {
        ResponseBody { source: None, chain: Some(Box::new(BodyStream::complete(data))) }
    }

    /// The filters and what has passed them.
    pub(crate) fn chain(&mut self) -> &mut BodyStream {
        self.chain.get_or_insert_default()
    }

    /// Marks this as a byte stream, whose reader may pause for longer. See [`Receiver::extend_timeout`].
    pub(crate) fn extend_timeout(&self) {
        if let Some(source) = &self.source {
            source.body.extend_timeout();
        }
    }

    /// Returns a watch that fires when the tunnel aborts this body because the client stopped reading.
    pub(crate) fn stalled(&self) -> StallWatch {
        self.source.as_ref().map(|source| source.body.stalled()).unwrap_or_default()
    }

    /// Whether the body has ended with nothing left to read. A pending error is reported by the next read.
    pub(crate) fn is_ended(&self) -> bool {
        match &self.chain {
            Some(chain) => chain.is_empty(),
            None => self.source.as_ref().is_none_or(Source::is_ended),
        }
    }

    /// Reads the next item. It is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Next, BodyError> {
        if let (Some(source), None) = (&mut self.source, &self.chain) {
            return source.read().await.map_err(BodyError::Receive);
        }
        loop {
            if let Some(next) = self.next_now() {
                return next;
            }
            Box::pin(self.advance()).await?;
        }
    }

    /// Returns the next item or error if it is ready.
    pub(crate) fn next_now(&mut self) -> Option<Result<Next, BodyError>> {
        let Some(chain) = &mut self.chain else { return self.source.as_mut()?.next_now() };
        if chain.is_complete() {
            self.source = None;
        }
        let data = chain.take_data();
        if !data.is_empty() {
            return Some(Ok(Next::Data { data, end: chain.is_empty() }));
        }
        if !chain.is_complete() {
            return None;
        }
        let (_, end) = chain.take();
        Some(Ok(Next::End(end.flatten())))
    }

    /// Runs the filters, or reads from the upstream if they need more input. It is cancel safe.
    pub(crate) async fn advance(&mut self) -> Result<(), BodyError> {
        if self.chain().has_filters() {
            // A filter may pause the reader.
            self.extend_timeout();
        }
        let chain = self.chain.get_or_insert_default();
        if !chain.run_filters().await? {
            let source = self.source.as_mut().ok_or(FilterError::Internal)?;
            let next = chain.idle(source.read()).await?.map_err(BodyError::Receive)?;
            self.push(next);
            self.gather_start();
        }
        Ok(())
    }

    /// Filters what has arrived with the head, so that an empty body or a failure is known before the head is sent.
    pub(crate) async fn prefetch(&mut self) -> Result<(), BodyError> {
        if self.push_ready() {
            self.gather_start();
        }
        if self.chain().is_transformed() && self.chain().ready().is_empty() {
            self.chain().run_filters().await?;
        }
        Ok(())
    }

    /// Waits briefly for the rest of an unfiltered body, up to [`MAX_CHUNK`] bytes. The next read reports any error.
    pub(crate) async fn gather(&mut self) {
        if self.chain().has_filters() || self.chain().is_complete() {
            return;
        }
        let rest = async {
            while self.chain().received() <= MAX_CHUNK as u64
                && let Some(source) = &mut self.source
            {
                match source.read().await {
                    Ok(next) => self.push(next),
                    Err(error) => {
                        source.error = Some(error);
                        return;
                    }
                }
            }
        };
        let _ = timeout(GATHER_TIMEOUT, rest).await;
    }

    /// Adds as much of the body's start as has already arrived, since an encoder is much faster on a whole body. It
    /// never waits.
    fn gather_start(&mut self) {
        for _ in 0..MAX_CHUNK / SMALL_CHUNK {
            let chain = self.chain();
            if !chain.is_transformed() || chain.received() >= MAX_CHUNK as u64 || !self.push_ready() {
                break;
            }
        }
    }

    /// Pushes the upstream's next item. Returns `false` if none is ready.
    fn push_ready(&mut self) -> bool {
        let Some(source) = &mut self.source else { return false };
        match source.read().now_or_never() {
            Some(Ok(next)) => {
                self.push(next);
                true
            }
            Some(Err(error)) => {
                source.error = Some(error);
                false
            }
            None => false,
        }
    }

    fn push(&mut self, next: Next) {
        match next {
            Next::Data { data, end } => {
                self.chain().push(data);
                if end {
                    self.close(None);
                }
            }
            Next::End(trailers) => {
                // Even an empty push reports the size of the buffer to a plugin that reads the body.
                self.chain().push(Bytes::new());
                self.close(trailers);
            }
        }
    }

    fn close(&mut self, trailers: Option<HeaderMap>) {
        self.chain().close(trailers);
        self.source = None;
    }
}

impl Source {
    fn is_ended(&self) -> bool {
        self.error.is_none() && self.body.is_end_stream()
    }

    async fn read(&mut self) -> Result<Next, ReceiveError> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        match self.body.data().await {
            Some(data) => Ok(self.finish_chunk(data?)),
            None => self.trailers().await,
        }
    }

    fn next_now(&mut self) -> Option<Result<Next, BodyError>> {
        if let Some(error) = self.error.take() {
            return Some(Err(BodyError::Receive(error)));
        }
        match self.data_now()? {
            Ok(data) => Some(Ok(self.finish_chunk(data))),
            Err(error) => Some(Err(BodyError::Receive(error))),
        }
    }

    fn finish_chunk(&mut self, data: Bytes) -> Next {
        let end = self.is_ended();
        if end || data.len() >= SMALL_CHUNK {
            return Next::Data { data, end };
        }
        let data = self.coalesce(&data);
        Next::Data { data, end: self.is_ended() }
    }

    /// Coalesces small chunks that are ready. Each would otherwise be its own frame, and clients close connections with
    /// too many queued: h2, under hyper and reqwest, tolerates 258 frames of 157 bytes.
    fn coalesce(&mut self, first: &[u8]) -> Bytes {
        let mut all = BytesMut::from(first);
        while all.len() < COALESCED_CHUNK {
            match self.data_now() {
                Some(Ok(more)) => all.extend_from_slice(&more),
                Some(Err(error)) => {
                    self.error = Some(error);
                    break;
                }
                None => break,
            }
        }
        all.freeze()
    }

    /// Polls for data once. Returns `None` if there is none, now or ever: only [`Source::read`] tells the two apart.
    fn data_now(&mut self) -> Option<Result<Bytes, ReceiveError>> {
        // The poll is unconstrained, because an exhausted tokio budget would hide data that is ready.
        tokio::task::unconstrained(self.body.data()).now_or_never().flatten()
    }

    async fn trailers(&mut self) -> Result<Next, ReceiveError> {
        match self.body.trailers().await {
            Ok(Some(mut trailers)) => {
                headers::strip_trailers(&mut trailers);
                Ok(Next::End(Some(trailers)))
            }
            Ok(None) => Ok(Next::End(None)),
            Err(error) if is_graceful_end(&error) => Ok(Next::End(None)),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::Duration;

    use h2::{Reason, SendStream};
    use http::{Request, Response};
    use piko_tunnel::session::node;
    use piko_tunnel::{Settings, TunnelConfig};
    use tokio::sync::oneshot;
    use tokio::task::yield_now;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;

    /// Opens a response over an in-memory tunnel. Returns both ends of its body and the tasks that drive the tunnel.
    async fn response_over_tunnel() -> (SendStream<Bytes>, ResponseBody, [AbortOnDropHandle<()>; 2]) {
        let (node_io, agent_io) = tokio::io::duplex(1 << 20);
        let (hand_over, body) = oneshot::channel();
        let agent = AbortOnDropHandle::new(tokio::spawn(async move {
            let mut agent = h2::server::handshake(agent_io).await.unwrap();
            let (_control, mut respond) = agent.accept().await.unwrap().unwrap();
            let _control = respond.send_response(Response::new(()), false).unwrap();
            let (_request, mut respond) = agent.accept().await.unwrap().unwrap();
            hand_over.send(respond.send_response(Response::new(()), false).unwrap()).unwrap();
            while agent.accept().await.is_some() {}
        }));
        let settings = Settings {
            stream_window: 1 << 20,
            connection_window: 4 << 20,
            stall_timeout: None,
            ping_interval: Duration::from_secs(10),
            ping_timeout: Duration::from_secs(10),
            ..Settings::from(&TunnelConfig::default())
        };
        let (opener, driver, _control) = node::handshake(node_io, &settings).await.unwrap();
        let node = AbortOnDropHandle::new(tokio::spawn(async move { drop(driver.run().await) }));
        let request = Request::get("http://x/").body(()).unwrap();
        let (head, _) = opener.ready().await.unwrap().send_request(request, true).unwrap();
        let body = body.await.unwrap();
        let download = ResponseBody::new(opener.windows().receive(head.await.unwrap().into_body()), None);
        (body, download, [agent, node])
    }

    /// Yields until all sent data has arrived. The tunnel is in memory and on this thread.
    async fn deliver_all() {
        for _ in 0..1_000 {
            yield_now().await;
        }
    }

    fn data(next: Result<Next, BodyError>) -> (Bytes, bool) {
        match next.unwrap() {
            Next::Data { data, end } => (data, end),
            Next::End(_) => panic!("unexpected end of body"),
        }
    }

    #[tokio::test]
    async fn coalesces_ready_small_chunks_in_order() {
        let (mut body, mut download, _tunnel) = response_over_tunnel().await;
        let chunks: Vec<_> = (0..500).map(|n| format!("{n:>7}")).collect();
        for chunk in &chunks {
            body.send_data(chunk.clone().into(), false).unwrap();
        }
        body.send_data(Bytes::new(), true).unwrap();
        deliver_all().await;
        let (all, end) = data(download.next().await);
        assert_eq!((all, end), (chunks.concat().into(), true));
    }

    #[tokio::test]
    async fn lone_chunk_is_not_delayed() {
        let (mut body, mut download, _tunnel) = response_over_tunnel().await;
        for n in 0..20 {
            let event = Bytes::from(format!("data: {n}\n\n"));
            body.send_data(event.clone(), false).unwrap();
            deliver_all().await;
            let next = download.next().now_or_never().expect("chunk is ready");
            assert_eq!(data(next), (event, false));
            assert!(download.next().now_or_never().is_none(), "nothing more was sent");
        }
    }

    #[tokio::test]
    async fn trailers_and_errors_follow_coalesced_data() {
        let (mut body, mut download, _tunnel) = response_over_tunnel().await;
        body.send_data("one".into(), false).unwrap();
        body.send_data("two".into(), false).unwrap();
        let trailers = HeaderMap::from_iter([(http::header::ETAG, "x".parse().unwrap())]);
        body.send_trailers(trailers.clone()).unwrap();
        deliver_all().await;
        assert_eq!(data(download.next().await), ("onetwo".into(), false));
        assert!(matches!(download.next().await, Ok(Next::End(Some(received))) if received == trailers));

        let (mut body, mut download, _tunnel) = response_over_tunnel().await;
        body.send_data("one".into(), false).unwrap();
        body.send_data("two".into(), false).unwrap();
        deliver_all().await;
        body.send_reset(Reason::INTERNAL_ERROR);
        deliver_all().await;
        assert_eq!(data(download.next().await), ("onetwo".into(), false));
        assert!(download.next().await.is_err(), "body is truncated");
    }

    #[tokio::test]
    async fn coalesces_up_to_a_frame_and_passes_large_chunks() {
        let (mut body, mut download, _tunnel) = response_over_tunnel().await;
        body.send_data(vec![b'l'; SMALL_CHUNK].into(), false).unwrap();
        let small = Bytes::from(vec![b's'; SMALL_CHUNK - 1]);
        for _ in 0..40 {
            body.send_data(small.clone(), false).unwrap();
        }
        deliver_all().await;
        assert_eq!(data(download.next().await).0, vec![b'l'; SMALL_CHUNK]);
        let first = data(download.next().await).0.len();
        assert!((COALESCED_CHUNK..COALESCED_CHUNK + SMALL_CHUNK).contains(&first), "{first}");
        let rest = data(download.next().await).0.len() + data(download.next().await).0.len();
        assert_eq!(first + rest, small.len() * 40);
    }
}
