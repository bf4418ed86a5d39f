//! Moves a stream of another node to an agent and back, stream to stream, with no HTTP/1 in between.
//!
//! ```text
//!             link              tunnel
//!  request ──Receiver──► up ────Sender────►  agent
//!          ◄──Sender─── down ◄──Receiver───  its answer, 1xx and trailers with it
//! ```
//! The directions know nothing of each other, except that the answer's end ends the upload: HTTP has
//! no use for the rest of a request that was answered. A reset of either side reaches the other.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{Method, Request, Response, request};
use piko_tunnel::FrameSize;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_tunnel::stream::body::RecvBody;
use piko_tunnel::stream::classify::timeout_reason;
use piko_tunnel::stream::receive::{ReceiveError, Receiver};
use piko_tunnel::stream::send::{SendBodyError, Sender};
use piko_wire::{grpc, headers};
use tokio::time::timeout;

use super::attempt::{RelayAttempt, Stop};
use crate::route::outlier::{Fault, Outcome};
use crate::transport::{PendingResponse, RequestSender, ResponseHead};

/// How long what a client said before it went may take to the service, which may read no more.
const UPLOAD_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Is it a TCP connection or an upgrade? Their bytes come after the answer.
pub(super) fn wants_byte_stream(request: &request::Parts) -> bool {
    request.method == Method::CONNECT || request.headers.contains_key(headers::UPGRADE)
}

/// Moves the request one way and the response the other, until the response is complete or one breaks.
/// What is dropped unfinished is reset: the agent sees CANCEL where the client went away.
pub(super) async fn pump(
    (parts, body): (request::Parts, Option<Receiver>),
    respond: &mut SendResponse<Bytes>,
    size: &FrameSize,
    sender: RequestSender,
    attempt: &RelayAttempt<'_>,
) -> Result<(), Stop> {
    let body = body.filter(|body| !body.is_end_stream());
    let connect = parts.method == Method::CONNECT;
    if let Some(body) = &body
        && wants_byte_stream(&parts)
    {
        body.extend_timeout();
    }
    let sent = attempt.transport.send_request(sender, Request::from_parts(parts, ()), body.is_none());
    let (response, upload) = sent.map_err(|_| Reason::REFUSED_STREAM)?;
    let up = async {
        match body {
            None => Ok(()),
            Some(body) => send_up(body, upload).await,
        }
    };
    let down = send_down(response, respond, size, connect, attempt);
    tokio::pin!(up, down);
    tokio::select! {
        done = &mut down => match done? {
            Remainder::Nothing => Ok(()),
            Remainder::RestOfUpload => up.await.map_err(Stop::Reset),
            Remainder::FlushUpload => {
                // How it ends, its stream tells the agent.
                let _ = timeout(UPLOAD_FLUSH_TIMEOUT, up).await;
                Err(Reason::CANCEL.into())
            }
        },
        done = &mut up => {
            done?;
            down.await.map(drop)
        }
    }
}

/// The upload. Ends well when it is complete, or when the agent wants no more of it: its answer tells.
async fn send_up(body: Receiver, upload: Sender) -> Result<(), Reason> {
    let stalled = body.stalled();
    tokio::select! {
        sent = upload.body(RecvBody::new(body, None)) => match sent {
            // The client broke off. `Sender::body` has told the agent.
            Err(SendBodyError::Source(e)) => Err(e.reset_reason()),
            Ok(()) | Err(SendBodyError::Stream(_)) => Ok(()),
        },
        () = stalled.wait() => Err(ReceiveError::Stalled.reset_reason()),
    }
}

/// The answer: informational heads as they come, then the final one, the body and its trailers.
async fn send_down(
    mut pending: PendingResponse,
    respond: &mut SendResponse<Bytes>,
    size: &FrameSize,
    connect: bool,
    attempt: &RelayAttempt<'_>,
) -> Result<Remainder, Stop> {
    let mut informational = 0;
    let response = loop {
        let head = tokio::select! {
            head = attempt.next_head(&mut pending) => head?,
            // The client hung up before there was an answer, or the other node has waited long enough.
            reset = poll_fn(|cx| respond.poll_reset(cx)) => {
                if reset.is_ok_and(|reason| reason == timeout_reason()) {
                    attempt.upstream.record(Outcome::Bad(Fault::Timeout));
                }
                return Err(Reason::CANCEL.into());
            }
        };
        match head {
            // More are dropped, and the wait goes on.
            ResponseHead::Informational(_) if informational == MAX_INFORMATIONAL => {}
            ResponseHead::Informational(head) => {
                informational += 1;
                respond.send_informational(head).map_err(|_| Reason::INTERNAL_ERROR)?;
            }
            ResponseHead::Final(response) => break response,
        }
    };
    // The head is here: from now on the service may be silent, and that is no reason to doubt the tunnel.
    drop(pending);
    let (mut parts, body) = response.into_parts();
    attempt.name_agent(&mut parts.headers);
    let end = body.is_end_stream();
    let byte_stream = match connect {
        true => parts.status.is_success(),
        false => parts.headers.contains_key(headers::UPGRADED),
    };
    let remainder = if byte_stream { Remainder::RestOfUpload } else { Remainder::Nothing };
    if byte_stream || grpc::may_stay_open(&parts.headers) {
        attempt.upstream.release();
    }
    if byte_stream {
        body.extend_timeout();
    }
    let stalled = body.stalled();
    headers::keep_unindexed(&mut parts.headers);
    let download = respond.send_response(Response::from_parts(parts, ()), end);
    let download = download.map_err(|_| Reason::INTERNAL_ERROR)?;
    if end {
        return Ok(remainder);
    }
    tokio::select! {
        sent = Sender::new(download, size.clone()).body(RecvBody::new(body, None)) => match sent {
            Ok(()) => Ok(remainder),
            Err(SendBodyError::Source(ReceiveError::Stream(_))) => Err(Stop::Truncated),
            Err(SendBodyError::Source(e)) => Err(e.reset_reason().into()),
            Err(SendBodyError::Stream(_)) if byte_stream => Ok(Remainder::FlushUpload),
            Err(SendBodyError::Stream(_)) => Err(Reason::CANCEL.into()),
        },
        () = stalled.wait() => Err(ReceiveError::Stalled.reset_reason().into()),
    }
}

/// What is left of a stream whose answer is complete.
enum Remainder {
    Nothing,
    /// It is a byte stream: each side may still speak when the other has ended.
    RestOfUpload,
    /// The same, and the client is gone. What it said before is still on its way to the service.
    FlushUpload,
}
