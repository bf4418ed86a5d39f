//! The HTTP/2 transport of tunnels and peer links.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{ResponseFuture, SendRequest};
use http::{Request, Response};
use piko_tunnel::ByteCounters;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::load::Waiting;
use piko_tunnel::liveness::state::Link;
use piko_tunnel::session::node::Opener;
use piko_tunnel::stream::classify::timeout_reason;
use piko_tunnel::stream::receive::{ReceiveError, Receiver};
use piko_tunnel::stream::send::Sender;
use piko_wire::headers;

use super::error::StreamError;

/// How often a request on an unresponsive connection looks for another upstream.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long, beyond a handshake's round trips, a request waits for its lost connection to be resumed before it is
/// repeated.
const RESUME_WAIT: Duration = Duration::from_millis(500);

/// One connection to an agent or node. It is cheap to clone.
#[derive(Clone)]
pub(crate) struct Transport(Opener);

/// The right to open one stream, from [`Transport::ready`].
pub(crate) struct RequestSender(SendRequest<Bytes>);

/// A response whose final head has not arrived. While it exists, silence makes the connection suspect.
pub(crate) struct PendingResponse {
    future: ResponseFuture,
    _waiting: Option<Waiting>,
}

/// A response head.
pub(crate) enum ResponseHead {
    Informational(Response<()>),
    Final(Response<Receiver>),
}

impl From<Opener> for Transport {
    fn from(opener: Opener) -> Transport {
        Transport(opener)
    }
}

impl Transport {
    /// Waits until a stream can be opened. Fails if the connection has closed, in which case nothing was sent.
    pub(crate) async fn ready(&self) -> Result<RequestSender, StreamError> {
        Ok(RequestSender(self.0.ready().await?))
    }

    /// Opens a stream with this request head. `end_stream` means that no body follows.
    pub(crate) fn send_request(
        &self,
        RequestSender(mut sender): RequestSender,
        mut request: Request<()>,
        end_stream: bool,
    ) -> Result<(PendingResponse, Sender), StreamError> {
        headers::keep_unindexed(request.headers_mut());
        if !end_stream {
            self.0.windows().allow_move(request.headers_mut());
        }
        let waiting = self.0.wait(request.headers_mut());
        let (future, body) = sender.send_request(request, end_stream)?;
        Ok((PendingResponse { future, _waiting: Some(waiting) }, self.0.sender(body)))
    }

    /// Sends a bodiless control request. Waiting for its response does not make the connection suspect.
    pub(crate) fn send_query(
        &self,
        RequestSender(mut sender): RequestSender,
        request: Request<()>,
    ) -> Result<PendingResponse, StreamError> {
        let (future, _) = sender.send_request(request, true)?;
        Ok(PendingResponse { future, _waiting: None })
    }

    /// Waits for the next head of a response. This is cancel safe.
    pub(crate) fn next_head<'a>(
        &'a self,
        response: &'a mut PendingResponse,
    ) -> impl Future<Output = Result<ResponseHead, StreamError>> + 'a {
        poll_fn(|cx| {
            if let Poll::Ready(Some(head)) = response.future.poll_informational(cx) {
                return Poll::Ready(Ok(ResponseHead::Informational(head?)));
            }
            let (mut head, body) = std::task::ready!(Pin::new(&mut response.future).poll(cx))?.into_parts();
            let body = self.0.windows().receive_message(&mut head.headers, body);
            Poll::Ready(Ok(ResponseHead::Final(Response::from_parts(head, body))))
        })
    }

    /// Returns whether the other end has missed a PING while a request was waiting.
    pub(crate) fn is_suspect(&self) -> bool {
        self.line().is_suspect()
    }

    pub(crate) fn opener(&self) -> &Opener {
        &self.0
    }

    pub(crate) fn line(&self) -> &Line {
        self.0.windows().line()
    }

    /// Completes when a waiting request should move to another upstream, and `can_move` allows it.
    ///
    /// A `repeatable` request moves as soon as the connection is suspect. Any other waits until it is suspended, since
    /// it may recover before then. No request moves while the link is unproven, since the agent is about to start it.
    pub(crate) async fn unresponsive(&self, repeatable: bool, can_move: impl Fn() -> bool) {
        let line = self.line();
        loop {
            line.until(|line| line.link().is_down() || repeatable && line.link() == Link::Suspect).await;
            let resumed = line.until(|line| !line.is_disconnected());
            let is_resumed = line.is_disconnected()
                && tokio::time::timeout(RESUME_WAIT + 4 * line.min_rtt(), resumed).await.is_ok();
            if !is_resumed && can_move() {
                return;
            }
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Completes when a UDP flow should end, so that its client's next datagram opens one on another upstream. A flow
    /// has no data worth waiting for, but a new one gets another source port, so it outlasts a quick resumption.
    pub(crate) async fn strands_flow(&self, has_alternative: impl Fn() -> bool) {
        let line = self.line();
        loop {
            line.until_suspended().await;
            tokio::time::sleep(RESUME_WAIT + 4 * line.min_rtt()).await;
            if line.is_suspended() && has_alternative() {
                return;
            }
        }
    }

    /// Returns the last measured round-trip time.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.0.round_trip()
    }

    pub(crate) fn byte_counters(&self) -> &Arc<ByteCounters> {
        self.0.windows().moved()
    }
}

/// The abnormal ends of a request stream.
pub(crate) trait Abort {
    /// Resets the stream because the request body is incomplete, and must not look complete to the service.
    fn cancel(&mut self);

    /// Resets the stream because the response timed out. A relaying node counts this against the service.
    fn time_out(&mut self);
}

impl Abort for Sender {
    fn cancel(&mut self) {
        self.reset(Reason::CANCEL);
    }

    fn time_out(&mut self) {
        self.reset(timeout_reason());
    }
}

/// Returns whether the upstream only declined the rest of the request after a complete response (RFC 9113, section
/// 8.1).
pub(crate) fn is_graceful_end(error: &ReceiveError) -> bool {
    matches!(error, ReceiveError::Stream(error) if error.is_remote() && error.reason() == Some(Reason::NO_ERROR))
}
