//! WebSockets, other upgrades and TCP connections: after the 101, bytes both ways until both ends are done.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use piko_tunnel::handshake;
use piko_tunnel::limits::FLUSH_DELAY;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::send::Sender;
use piko_wire::headers::{self, TCP_UPGRADE_TOKEN};
use pingora_error::ErrorType;
use pingora_http::ResponseHeader;
use tokio::time::sleep;

use super::attempt::Attempt;
use super::error::AttemptError;
use super::headers::switching;
use super::response::{filter_head, note_remote_agent};
use super::response_body::{Next, ResponseBody};
use super::ws_frames::{Frames, GOING_AWAY};
use crate::downstream::client::Client;
use crate::downstream::exchange::BodyChunk;
use crate::error::Failure;
use crate::proxy::head::parse::{Carrier, Upgrade};
use crate::route::retry::FailurePoint;
use crate::transport::PendingResponse;

/// How long one direction of a WebSocket may outlive the other: its closing handshake (RFC 6455, section 7).
const LINGER: Duration = Duration::from_secs(10);
/// How long a TCP connection, or one of another protocol, that one side has ended may be silent the other way: the
/// output of a command may outlive its input.
const HALF_CLOSED_SILENCE: Duration = Duration::from_secs(600);

/// Waits for the service's word, then moves bytes. Any answer but an upgrade is given back, to be passed on like others.
pub(crate) async fn run(
    attempt: &mut Attempt<'_>,
    response: PendingResponse,
    mut stream: Sender,
    asked_with: Vec<Bytes>,
) -> Result<(), AttemptError> {
    let upgrade = &attempt.ctx.head.upgrade.clone().ok_or(AttemptError::fatal(Failure::Internal))?;
    let progress = Progress::default();
    let mut unsent = asked_with.len();
    let sending = async {
        for piece in asked_with {
            if stream.data(piece, false).await.is_err() {
                // Why, its answer tells.
                break;
            }
            progress.touch();
            unsent -= 1;
        }
        attempt.client.gone().await
    };
    let answer = tokio::select! {
        biased;
        answer = attempt.response_head(response, &progress) => answer?,
        gone = sending => return Err(AttemptError::Client(gone)),
    };
    let Some((protocol, accept)) = taken(attempt, upgrade, &answer) else {
        return Err(AttemptError::Declined(FailurePoint::ResponseStarted, answer.into()));
    };
    let (parts, body) = answer.into_parts();
    if unsent > 0 {
        // The client's bytes would be taken for the rest of the request's body.
        return Err(AttemptError::fatal(Failure::BadResponse));
    }
    note_remote_agent(attempt, &parts.headers);
    let mut head = ResponseHeader::from(switching(parts, protocol, accept));
    filter_head(attempt, &mut head).await?;
    if head.status != StatusCode::SWITCHING_PROTOCOLS {
        // A plugin may refuse what the service took; then there is nothing to switch to.
        return Err(AttemptError::fatal(Failure::Plugin));
    }
    // How long it stays open says nothing about how much its service has to do.
    attempt.release_permits();
    let client = attempt.client;
    client.queue_head(head, false).map_err(AttemptError::Client)?;
    client.flush(attempt.gateway.timeouts.write).await.map_err(AttemptError::Client)?;
    splice(attempt, upgrade, stream, ResponseBody::new(body)).await
}

/// The protocol that was switched to, and the answer to a WebSocket's key where this node gives it.
fn taken(
    attempt: &Attempt<'_>,
    upgrade: &Upgrade,
    answer: &Response<Receiver>,
) -> Option<(HeaderValue, Option<HeaderValue>)> {
    if answer.status() != StatusCode::OK {
        return None;
    }
    match upgrade {
        Upgrade::Service(_) => Some((answer.headers().get(headers::UPGRADED)?.clone(), None)),
        Upgrade::Tcp(_, Carrier::Bytes) => Some((HeaderValue::from_static(TCP_UPGRADE_TOKEN), None)),
        Upgrade::Tcp(_, Carrier::Messages) => {
            let key = attempt.session.req_header().headers.get(header::SEC_WEBSOCKET_KEY);
            Some((HeaderValue::from_static("websocket"), key.and_then(handshake::websocket_accept)))
        }
    }
}

/// Copies both ways. Each side's end is passed on as such; then the other direction has its time. A side that breaks off
/// does so for the other one, too, which has been passed all that came before. A WebSocket that this node, or what is
/// behind it, cuts off ends with a close frame: see [`GOING_AWAY`].
async fn splice(
    attempt: &Attempt<'_>,
    upgrade: &Upgrade,
    mut stream: Sender,
    mut body: ResponseBody,
) -> Result<(), AttemptError> {
    body.extend_timeout();
    let client = attempt.client;
    let moved = Progress::default();
    let up = async {
        loop {
            match client.read(None).await.map_err(AttemptError::Client)? {
                BodyChunk::Data(data) => {
                    moved.touch();
                    if stream.data(data, false).await.is_err() {
                        // The service may have said why: its side ends as it did.
                        return Ok(());
                    }
                }
                BodyChunk::Trailers(_) | BodyChunk::End => {
                    // It fails only on a stream that has ended already.
                    let _ = stream.finish();
                    return Ok(());
                }
            }
        }
    };
    // Of any other protocol nothing is known: a frame of ours would be taken for its bytes.
    let messages = match upgrade {
        Upgrade::Tcp(_, carrier) => *carrier == Carrier::Messages,
        Upgrade::Service(protocols) => headers::has_token(protocols, "websocket"),
    };
    let down = async {
        let mut frames = Frames::default();
        loop {
            let next = tokio::select! {
                biased;
                // In the middle of a frame there is nothing to be said yet. Other protocols are broken off at the very end.
                () = attempt.gateway.close_websockets.cancelled(), if messages && frames.is_border() => None,
                next = body.next() => Some(next),
            };
            let (data, end) = match next {
                Some(Ok(Next::Data(data, end))) => (data, end),
                Some(Ok(Next::End(_))) => break,
                cut => {
                    if messages && frames.is_border() {
                        pass(client, GOING_AWAY).await?;
                        // A reset would take the frame away.
                        client.close_write().await;
                    }
                    match cut {
                        Some(Err(error)) if !frames.is_closed() => return Err(AttemptError::body(&error)),
                        _ => break,
                    }
                }
            };
            moved.touch();
            if messages {
                frames.pass(&data);
            }
            pass(client, data).await?;
            if end {
                break;
            }
        }
        client.close_write().await;
        Ok(())
    };
    tokio::pin!(up, down);
    let silence = Some(if messages { LINGER } else { HALF_CLOSED_SILENCE });
    let ended = tokio::select! {
        ended = &mut up => match ended {
            Ok(()) => {
                moved.touch();
                moved.within(silence, down).await
            }
            broken => Some(broken),
        },
        ended = &mut down => match ended {
            Ok(()) => {
                moved.touch();
                moved.within(silence, up).await
            }
            // A client that takes no more may have said something before it went. One that only does not read could go on
            // for ever.
            Err(AttemptError::Client(gone)) if *gone.etype() != ErrorType::WriteTimedout => {
                let _ = moved.within(silence, up).await;
                Some(Err(AttemptError::Client(gone)))
            }
            broken => Some(broken),
        },
    };
    if !matches!(ended, Some(Ok(()))) {
        // What was passed on last leaves before the stream is reset.
        sleep(FLUSH_DELAY).await;
    }
    // How an upgraded connection ends is no failure: both sides have seen it. Cut off by this node, it must not look whole.
    ended.unwrap_or_else(|| {
        client.cancel();
        Ok(())
    })
}

/// Passes bytes on to the client. The connection itself keeps the time of one that does not read.
async fn pass(client: &Client, data: Bytes) -> Result<(), AttemptError> {
    client.queue(data, false).map_err(AttemptError::Client)?;
    client.flush(None).await.map_err(AttemptError::Client)
}
