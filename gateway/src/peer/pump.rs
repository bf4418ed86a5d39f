//! Bidirectional copying between another node's stream and an agent's, with no HTTP/1 in between.
//!
//! ```text
//!             link              tunnel
//!  request ──Receiver──► up ────Sender────►  agent
//!          ◄──Sender─── down ◄──Receiver───  response, including 1xx and trailers
//! ```
//! The directions are independent, except that the end of the response ends the upload: HTTP has no use for the rest of
//! the request at that point. A reset on either side propagates to the other.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{Method, Request, Response, StatusCode, request};
use piko_tunnel::Windows;
use piko_tunnel::flow::transfer::Transfer;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_tunnel::stream::body::RecvBody;
use piko_tunnel::stream::classify::timeout_reason;
use piko_tunnel::stream::receive::{ReceiveError, Receiver};
use piko_tunnel::stream::send::{SendBodyError, Sender};
use piko_wire::framing::wants_byte_stream;
use piko_wire::{grpc, headers};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::attempt::{RelayAttempt, Stop};
use crate::route::fits_retry_buffer;
use crate::route::outlier::{Fault, Outcome};
use crate::route::transport::{PendingResponse, RequestSender, ResponseHead};

/// How long to keep delivering a disconnected client's data to a service that may have stopped reading.
const UPLOAD_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the progress of an upload is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Copies the request and the response until the response is complete or either fails. Dropping an unfinished stream
/// resets it, so the agent sees CANCEL if the client disconnects.
pub(super) async fn pump(
    (parts, body): (request::Parts, &mut Option<Receiver>),
    respond: &mut SendResponse<Bytes>,
    windows: &Arc<Windows>,
    sender: RequestSender,
    attempt: &RelayAttempt<'_>,
) -> Result<(), Stop> {
    if body.as_ref().is_some_and(Receiver::is_end_stream) {
        *body = None;
    }
    let connect = parts.method == Method::CONNECT;
    let is_flow =
        connect && parts.headers.get(headers::UPGRADE).is_some_and(|framing| framing == headers::UDP_FRAMING);
    let Opened { response, upload, transfer } = open(parts, body.as_ref(), windows, sender, attempt)?;

    let responded = Notify::new();
    let up = async {
        // A retry needs the data unread.
        if attempt.bodiless && body.is_some() {
            responded.notified().await;
        }
        match body.take() {
            None => Ok(()),
            Some(body) => send_up(body, upload, attempt).await,
        }
    };
    let down = send_down(response, transfer, respond, windows, connect, attempt, &responded);
    tokio::pin!(up, down);
    // The box is allocated only when this is polled, which is only for a UDP flow.
    let stranded =
        async { Box::pin(attempt.transport.strands_flow(|| attempt.router.can_serve(attempt.route))).await };
    tokio::select! {
        () = stranded, if is_flow => Err(Reason::CANCEL.into()),
        done = &mut down => match done? {
            Remainder::Nothing => Ok(()),
            Remainder::RestOfUpload => {
                up.await?;
                attempt.transport.line().mark_undelivered();
                Ok(())
            }
            Remainder::FlushUpload => {
                // The agent learns the result from its stream.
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

/// A stream to the next hop whose request head has been sent.
struct Opened {
    response: PendingResponse,
    upload: Sender,
    /// The upload's progress, if it is to be reported to the sending node.
    transfer: Option<Arc<Transfer>>,
}

/// Sends the request head, and prepares for the upload of `body`. Fails with the code that refuses the stream.
fn open(
    parts: request::Parts,
    body: Option<&Receiver>,
    windows: &Arc<Windows>,
    sender: RequestSender,
    attempt: &RelayAttempt<'_>,
) -> Result<Opened, Reason> {
    // A node of an earlier release would take reports of progress for an endless series of informational responses.
    let reports_progress = body.is_some()
        && windows.can_move()
        && !wants_byte_stream(&parts)
        && !fits_retry_buffer(&parts.headers);
    // An upload must outlast an outage of the tunnel. If it stalls otherwise, the other node times it out.
    if let Some(body) = body
        && (wants_byte_stream(&parts) || reports_progress)
    {
        body.extend_timeout();
    }

    let length = piko_wire::framing::content_length(&parts.headers).ok().flatten().unwrap_or_default();
    let sent = attempt.transport.send_request(sender, Request::from_parts(parts, ()), body.is_none());
    let (response, mut upload) = sent.map_err(|_| Reason::REFUSED_STREAM)?;
    let transfer = if reports_progress { upload.transfer() } else { None };
    if let Some(transfer) = &transfer {
        transfer.set_length(length);
    }
    Ok(Opened { response, upload, transfer })
}

/// Copies the request body. It also succeeds if the agent stops reading, since the response then decides the outcome.
async fn send_up(body: Receiver, upload: Sender, attempt: &RelayAttempt<'_>) -> Result<(), Reason> {
    let stalled = body.stalled();
    let body = RecvBody::new(body, None);
    attempt.upload.get_or_init(|| body.progress());
    tokio::select! {
        sent = upload.body(body) => match sent {
            // The client aborted. `Sender::body` has reset the agent's stream.
            Err(SendBodyError::Source(e)) => Err(e.reset_reason()),
            Ok(()) | Err(SendBodyError::Stream(_)) => Ok(()),
        },
        () = stalled.wait() => Err(ReceiveError::Stalled.reset_reason()),
    }
}

/// Copies the response: informational heads as they arrive, then the final head, the body and trailers. `upload` is set
/// if the upload's progress is reported, and `connect` if the method is CONNECT. `responded` is notified once the final
/// head has arrived.
async fn send_down(
    mut pending: PendingResponse,
    upload: Option<Arc<Transfer>>,
    respond: &mut SendResponse<Bytes>,
    windows: &Arc<Windows>,
    connect: bool,
    attempt: &RelayAttempt<'_>,
    responded: &Notify,
) -> Result<Remainder, Stop> {
    let response = final_head(&mut pending, upload.as_deref(), respond, attempt).await?;
    // After the head, a silent service is no reason to suspect the tunnel.
    drop(pending);
    responded.notify_one();

    let (mut parts, body) = response.into_parts();
    attempt.add_response_headers(&mut parts.headers);
    let end = body.is_end_stream();
    let byte_stream =
        if connect { parts.status.is_success() } else { parts.headers.contains_key(headers::UPGRADED) };
    let remainder = if byte_stream { Remainder::RestOfUpload } else { Remainder::Nothing };
    if byte_stream || grpc::may_stay_open(&parts.headers) {
        attempt.upstream.release();
    }
    if byte_stream {
        body.extend_timeout();
    }
    let stalled = body.stalled();

    headers::keep_unindexed(&mut parts.headers);
    if !end {
        windows.allow_move(&mut parts.headers);
    }
    let download = respond.send_response(Response::from_parts(parts, ()), end);
    let download = download.map_err(|_| Reason::INTERNAL_ERROR)?;
    if end {
        return Ok(remainder);
    }

    tokio::select! {
        sent = Sender::new(download, windows.clone()).body(RecvBody::new(body, None)) => match sent {
            Ok(()) => Ok(remainder),
            Err(SendBodyError::Source(ReceiveError::Stream(_))) => Err(Stop::Truncated),
            Err(SendBodyError::Source(e)) => Err(e.reset_reason().into()),
            Err(SendBodyError::Stream(_)) if byte_stream => Ok(Remainder::FlushUpload),
            Err(SendBodyError::Stream(_)) => Err(Reason::CANCEL.into()),
        },
        () = stalled.wait() => Err(ReceiveError::Stalled.reset_reason().into()),
    }
}

/// Waits for the final response head, and forwards the informational ones before it.
async fn final_head(
    pending: &mut PendingResponse,
    upload: Option<&Transfer>,
    respond: &mut SendResponse<Bytes>,
    attempt: &RelayAttempt<'_>,
) -> Result<Response<Receiver>, Stop> {
    let mut informational = 0;
    loop {
        let head = tokio::select! {
            head = attempt.next_head(pending) => head?,
            // The client disconnected before the response, or the other node timed out.
            reset = until_reset(respond, upload) => {
                if reset.is_ok_and(|reason| reason == timeout_reason()) {
                    attempt.upstream.record(Outcome::Bad(Fault::Timeout));
                }
                return Err(Reason::CANCEL.into());
            }
        };
        let head = match head {
            ResponseHead::Informational(head) => head,
            ResponseHead::Final(response) => return Ok(response),
        };

        // The last node of a detour reports the upload's progress, which does not count toward the limit.
        let is_progress = upload.is_some() && attempt.upstream.target().kind().reports_progress(&head);
        if !is_progress {
            // A service's 100 is dropped, and so are informational responses over the limit.
            if head.status() == StatusCode::CONTINUE || informational == MAX_INFORMATIONAL {
                continue;
            }
            informational += 1;
        }
        respond.send_informational(head).map_err(|_| Reason::INTERNAL_ERROR)?;
    }
}

/// Waits for a reset. Meanwhile it sends a 100 every [`PROGRESS_INTERVAL`] while the upload moves, since the other
/// node's timeout would otherwise start as soon as this node has buffered the rest.
async fn until_reset(
    respond: &mut SendResponse<Bytes>,
    upload: Option<&Transfer>,
) -> Result<Reason, h2::Error> {
    let Some(upload) = upload else { return poll_fn(|cx| respond.poll_reset(cx)).await };
    let mut idle = Box::pin(upload.idle(PROGRESS_INTERVAL));
    loop {
        // This takes a whole interval, even if the upload is found idle sooner.
        let interval = async {
            let (became_idle, ()) =
                tokio::join!(timeout(PROGRESS_INTERVAL, &mut idle), sleep(PROGRESS_INTERVAL));
            became_idle.is_ok()
        };
        let is_idle = tokio::select! {
            reset = poll_fn(|cx| respond.poll_reset(cx)) => return reset,
            is_idle = Box::pin(interval) => is_idle,
        };
        if is_idle {
            idle.set(upload.idle(PROGRESS_INTERVAL));
        } else {
            let mut progress = Response::new(());
            *progress.status_mut() = StatusCode::CONTINUE;
            respond.send_informational(progress)?;
        }
    }
}

/// The work that remains after the response has ended.
enum Remainder {
    Nothing,
    /// A byte stream is half-closed, and the client may keep sending.
    RestOfUpload,
    /// The client of a byte stream has disconnected, but its data is still being delivered to the service.
    FlushUpload,
}
