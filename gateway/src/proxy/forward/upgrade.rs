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
use super::headers::switching_protocols;
use super::response::{filter_head, note_remote_agent};
use super::response_body::{Next, ResponseBody};
use super::ws_frames::{Frames, GOING_AWAY};
use crate::downstream::client::Client;
use crate::downstream::exchange::BodyChunk;
use crate::error::Failure;
use crate::proxy::head::parse::{TcpEncoding, Upgrade};
use crate::route::retry::FailurePoint;
use crate::transport::PendingResponse;

/// How long one direction of a WebSocket may outlive the other: its closing handshake (RFC 6455, section 7).
const LINGER: Duration = Duration::from_secs(10);
/// How long a TCP connection, or one of another protocol, that one side has ended may be silent the other way: the
/// output of a command may outlive its input.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(600);

/// Waits for the service's word, then moves bytes. Any answer but an upgrade is given back, to be passed on like others.
pub(crate) async fn run(
    attempt: &mut Attempt<'_>,
    response: PendingResponse,
    mut stream: Sender,
    request_body: Vec<Bytes>,
) -> Result<(), AttemptError> {
    let upgrade = &attempt.ctx.head.upgrade.clone().ok_or(AttemptError::fatal(Failure::Internal))?;
    let progress = Progress::default();
    let mut unsent = request_body.len();
    let sending = async {
        for chunk in request_body {
            if stream.data(chunk, false).await.is_err() {
                // Why, its answer tells.
                break;
            }
            progress.touch();
            unsent -= 1;
        }
        attempt.client.disconnected().await
    };
    let upstream_response = tokio::select! {
        biased;
        upstream_response = attempt.response_head(response, &progress) => upstream_response?,
        disconnected = sending => return Err(AttemptError::Client(disconnected)),
    };
    let Some((protocol, accept)) = accepted_protocol(attempt, upgrade, &upstream_response) else {
        return Err(AttemptError::Declined(FailurePoint::ResponseStarted, upstream_response.into()));
    };
    let (parts, body) = upstream_response.into_parts();
    if unsent > 0 {
        // The client's bytes would be taken for the rest of the request's body.
        return Err(AttemptError::fatal(Failure::BadResponse));
    }
    note_remote_agent(attempt, &parts.headers);
    let mut head = ResponseHeader::from(switching_protocols(parts, protocol, accept));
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
fn accepted_protocol(
    attempt: &Attempt<'_>,
    upgrade: &Upgrade,
    upstream_response: &Response<Receiver>,
) -> Option<(HeaderValue, Option<HeaderValue>)> {
    if upstream_response.status() != StatusCode::OK {
        return None;
    }
    match upgrade {
        Upgrade::Service(_) => Some((upstream_response.headers().get(headers::UPGRADED)?.clone(), None)),
        Upgrade::Tcp(_, TcpEncoding::Raw) => Some((HeaderValue::from_static(TCP_UPGRADE_TOKEN), None)),
        Upgrade::Tcp(_, TcpEncoding::WebSocket) => {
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
    let activity = Progress::default();
    let up = async {
        loop {
            match client.read(None).await.map_err(AttemptError::Client)? {
                BodyChunk::Data(data) => {
                    activity.touch();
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
    let is_websocket = match upgrade {
        Upgrade::Tcp(_, encoding) => *encoding == TcpEncoding::WebSocket,
        Upgrade::Service(protocols) => headers::has_token(protocols, "websocket"),
    };
    let down = async {
        let mut frames = Frames::default();
        loop {
            let next = tokio::select! {
                biased;
                // In the middle of a frame there is nothing to be said yet. Other protocols are broken off at the very end.
                () = attempt.gateway.close_websockets.cancelled(), if is_websocket && frames.is_border() => None,
                next = body.next() => Some(next),
            };
            let (data, end) = match next {
                Some(Ok(Next::Data(data, end))) => (data, end),
                Some(Ok(Next::End(_))) => break,
                interrupted => {
                    if is_websocket && frames.is_border() {
                        write_to_client(client, GOING_AWAY).await?;
                        // A reset would take the frame away.
                        client.close_write().await;
                    }
                    match interrupted {
                        Some(Err(error)) if !frames.is_closed() => return Err(AttemptError::body(&error)),
                        _ => break,
                    }
                }
            };
            activity.touch();
            if is_websocket {
                frames.pass(&data);
            }
            write_to_client(client, data).await?;
            if end {
                break;
            }
        }
        client.close_write().await;
        Ok(())
    };
    tokio::pin!(up, down);
    let idle_timeout = Some(if is_websocket { LINGER } else { HALF_CLOSED_TIMEOUT });
    let ended = tokio::select! {
        ended = &mut up => match ended {
            Ok(()) => {
                activity.touch();
                activity.within(idle_timeout, down).await
            }
            failed => Some(failed),
        },
        ended = &mut down => match ended {
            Ok(()) => {
                activity.touch();
                activity.within(idle_timeout, up).await
            }
            // A client that takes no more may have said something before it went. One that only does not read could go on
            // for ever.
            Err(AttemptError::Client(disconnected)) if *disconnected.etype() != ErrorType::WriteTimedout => {
                let _ = activity.within(idle_timeout, up).await;
                Some(Err(AttemptError::Client(disconnected)))
            }
            failed => Some(failed),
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
async fn write_to_client(client: &Client, data: Bytes) -> Result<(), AttemptError> {
    client.queue(data, false).map_err(AttemptError::Client)?;
    client.flush(None).await.map_err(AttemptError::Client)
}
