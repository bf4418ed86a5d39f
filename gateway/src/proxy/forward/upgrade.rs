//! The forwarding of WebSockets, other upgrades and TCP connections: the handshake, then a bidirectional copy.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::{HeaderValue, Response, StatusCode, header};
use piko_policy::{Body, Failure};
use piko_tunnel::handshake;
use piko_tunnel::limits::FLUSH_DELAY;
use piko_tunnel::shutdown::activity::mark_long_lived;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::send::{ChunkPosition, Sender};
use piko_wire::headers::{self, TCP_UPGRADE_TOKEN};
use pingora_error::ErrorType;
use pingora_http::ResponseHeader;
use tokio::time::sleep;

use super::attempt::Attempt;
use super::copy::filter_head;
use super::early_data;
use super::error::AttemptError;
use super::headers::switching_protocols;
use super::request_body::send_filtered;
use super::response::note_remote_agent;
use super::ws_frames::{Frames, GOING_AWAY};
use crate::downstream::client::Client;
use crate::downstream::exchange::BodyChunk;
use crate::downstream::head::parse::{TcpEncoding, Upgrade};
use crate::proxy::body::response::{Next, ResponseBody};
use crate::route::retry::FailurePoint;
use crate::route::transport::PendingResponse;

/// The idle timeout of a half-closed WebSocket, which is enough for the closing handshake (RFC 6455, section 7).
const LINGER: Duration = Duration::from_secs(10);
/// The idle timeout of any other half-closed connection. It is long, because a command's output may outlive its input.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(600);

/// Waits for the upstream to accept the upgrade, then copies bytes. Any other response is returned as
/// [`AttemptError::Declined`], to be forwarded normally.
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
            if stream.data(chunk, ChunkPosition::NotLast).await.is_err() {
                // The response reports the cause.
                break;
            }
            progress.touch();
            unsent -= 1;
        }
        early_data::send(attempt, &mut stream).await
    };
    let upstream_response = tokio::select! {
        biased;
        upstream_response = attempt.response_head(response, &progress) => upstream_response?,
        disconnected = sending => return Err(AttemptError::Client(disconnected)),
    };

    let Some((protocol, accept)) = accepted_protocol(attempt, upgrade, &upstream_response) else {
        return Err(AttemptError::Declined(FailurePoint::Final, upstream_response.into()));
    };
    let (parts, body) = upstream_response.into_parts();
    if unsent > 0 {
        // The service would read the new protocol's bytes as the rest of the request body.
        return Err(AttemptError::fatal(Failure::BadResponse));
    }

    note_remote_agent(attempt, &parts.headers);
    let mut head = ResponseHeader::from(switching_protocols(parts, protocol, accept));
    filter_head(attempt, &mut head).await?;
    if head.status != StatusCode::SWITCHING_PROTOCOLS {
        // A plugin rejected the upgrade that the service accepted.
        return Err(AttemptError::fatal(Failure::Plugin));
    }

    // A connection's lifetime does not reflect the load on the service.
    attempt.release_permits();
    let client = attempt.client;
    client.queue_head(head).map_err(AttemptError::Client)?;
    client.flush(attempt.gateway.timeouts.write).await.map_err(AttemptError::Client)?;
    splice(attempt, upgrade, stream, ResponseBody::new(body, attempt.ctx.body_filters(Body::Response))).await
}

/// The protocol that the upstream accepted, and `Sec-WebSocket-Accept` if this node computes it.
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
        Upgrade::Tcp(_, TcpEncoding::Datagrams) => {
            Some((HeaderValue::from_static(headers::UDP_UPGRADE_TOKEN), None))
        }
        Upgrade::Tcp(_, TcpEncoding::WebSocket) => {
            let key = attempt.session.req_header().headers.get(header::SEC_WEBSOCKET_KEY);
            Some((HeaderValue::from_static("websocket"), key.and_then(handshake::websocket_accept)))
        }
    }
}

/// Copies in both directions. EOF is forwarded as a half-close, after which the other direction has an idle timeout. An
/// abort is forwarded after the data that preceded it. A WebSocket interrupted by this node or the upstream ends with a
/// [`GOING_AWAY`] close frame.
async fn splice(
    attempt: &Attempt<'_>,
    upgrade: &Upgrade,
    mut stream: Sender,
    mut body: ResponseBody,
) -> Result<(), AttemptError> {
    body.extend_timeout();
    mark_long_lived();
    let client = attempt.client;
    let activity = Progress::default();
    // A close frame would corrupt any other protocol.
    let is_websocket = match upgrade {
        Upgrade::Tcp(_, encoding) => *encoding == TcpEncoding::WebSocket,
        Upgrade::Service(protocols) => headers::has_token(protocols, "websocket"),
    };
    let mut up = pin!(copy_to_upstream(attempt, &mut stream, &activity));
    let mut down = pin!(copy_to_client(attempt, &mut body, &activity, is_websocket));

    // The result is `None` after an idle timeout, and for a stranded flow.
    let idle_timeout = Some(if is_websocket { LINGER } else { HALF_CLOSED_TIMEOUT });
    let ended = tokio::select! {
        () = attempt.stranded(), if attempt.ctx.head.is_udp_flow() => None,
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
            // Forward what the client sent before it disconnected. A write timeout is excluded, because a client
            // that only stopped reading could send forever.
            Err(AttemptError::Client(disconnected)) if *disconnected.etype() != ErrorType::WriteTimedout => {
                let _ = activity.within(idle_timeout, up).await;
                Some(Err(AttemptError::Client(disconnected)))
            }
            failed => Some(failed),
        },
    };

    attempt.transport.line().mark_undelivered();
    if !matches!(ended, Some(Ok(()))) {
        // Let the last forwarded bytes flush before the stream is reset.
        sleep(FLUSH_DELAY).await;
    }
    let Some(result) = ended else {
        // A timeout or a stranded flow is not a request failure, but the client must not see it as a clean close.
        client.cancel();
        return Ok(());
    };
    result
}

/// Copies the client's bytes until the client closes its direction, or the upstream stops reading.
async fn copy_to_upstream(
    attempt: &Attempt<'_>,
    stream: &mut Sender,
    activity: &Progress,
) -> Result<(), AttemptError> {
    let mut filters = attempt.ctx.body_filters(Body::Upgraded);
    // Early data was only peeked at, so it is read again here and must be skipped.
    let mut already_sent = attempt.early_bytes.load(Relaxed);
    loop {
        match attempt.client.read(None).await.map_err(AttemptError::Client)? {
            BodyChunk::Data(mut data) => {
                let skipped = already_sent.min(data.len());
                data.advance(skipped);
                already_sent -= skipped;
                activity.touch();
                if !send_filtered(&mut filters, stream, activity, data, ChunkPosition::NotLast).await? {
                    // The download direction reports how the upstream ended.
                    return Ok(());
                }
            }
            BodyChunk::Trailers(_) | BodyChunk::End => {
                // This fails only if the stream has already ended.
                let _ = stream.finish();
                return Ok(());
            }
        }
    }
}

/// Copies the upstream's bytes until they end, or until the node closes a WebSocket because it shuts down.
async fn copy_to_client(
    attempt: &Attempt<'_>,
    body: &mut ResponseBody,
    activity: &Progress,
    is_websocket: bool,
) -> Result<(), AttemptError> {
    let client = attempt.client;
    let mut frames = Frames::default();
    loop {
        let next = tokio::select! {
            biased;
            // A close frame can only be sent between frames. Other protocols are aborted at the shutdown deadline.
            () = attempt.gateway.close_websockets.cancelled(), if is_websocket && frames.at_boundary() => None,
            next = body.next() => Some(next),
        };
        let (data, end) = match next {
            Some(Ok(Next::Data { data, end })) => (data, end),
            Some(Ok(Next::End(_))) => break,
            interrupted => {
                if is_websocket && frames.at_boundary() {
                    write_to_client(client, GOING_AWAY).await?;
                    // A TCP reset could discard the frame.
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
}

/// Writes bytes to the client. The connection enforces the write timeout.
async fn write_to_client(client: &Client, data: Bytes) -> Result<(), AttemptError> {
    client.queue_chunk(data).map_err(AttemptError::Client)?;
    client.flush(None).await.map_err(AttemptError::Client)
}
