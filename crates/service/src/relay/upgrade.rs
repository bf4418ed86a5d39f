//! Upgrade requests, and the byte stream that follows the service's 101.

use std::sync::atomic::AtomicU64;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use h2::SendStream;
use h2::server::SendResponse;
use http::{HeaderValue, Response, StatusCode, Version, header, response};
use piko_tunnel::stream::byte_stream::TunnelStream;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::framing::{BadFraming, Framing, UPGRADE_BODY_TIMEOUT};
use piko_wire::headers;
use tokio::time::timeout;
use tokio_util::io::InspectReader;

use super::context::{Direction, RequestContext};
use super::exchange::{ByteCounts, ResponseSummary, await_response, check_size, count, forward_response};
use crate::client::body::BodyTap;
use crate::client::error::{AgentFailure, NoResponse};
use crate::client::head::ResponseHead;
use crate::client::pool::{Pool, PooledConnection};
use crate::client::request::ServiceRequest;
use crate::io::copy::{HalfClose, copy_bidirectional};
use crate::limits::LINGER;

/// Reads the body of an upgrade request. Returns it with any bytes of the new protocol that followed. The node buffers
/// the whole body before it sends the request.
async fn body_before_upgrade(stream: &mut Receiver, framing: Framing) -> Result<(Bytes, Bytes), NoResponse> {
    let Framing::Length(length @ 1..) = framing else { return Ok((Bytes::new(), Bytes::new())) };
    let length = usize::try_from(length).map_err(|_| BadFraming::UpgradeBodyTooLarge)?;
    let reading = async {
        let mut read = BytesMut::new();
        while read.len() < length {
            let data = stream.data().await.ok_or(BadFraming::Length)?;
            read.extend_from_slice(&data.map_err(|_| NoResponse::ClientGone)?);
        }
        let body = read.split_to(length).freeze();
        Ok((body, read.freeze()))
    };
    timeout(UPGRADE_BODY_TIMEOUT, reading).await.unwrap_or(Err(BadFraming::Length.into()))
}

/// Serves an upgrade request. After a 101 the stream carries raw bytes in both directions; any other response is
/// forwarded as usual. The connection is never reused, whatever the service responds. If the listener permits none of
/// the protocols, the request is sent without the upgrade (RFC 9110, section 7.8).
pub async fn serve(
    mut head: Box<ServiceRequest>,
    mut stream: Receiver,
    respond: &mut SendResponse<Bytes>,
    ctx: impl RequestContext,
    pool: &Pool,
) -> Result<ResponseSummary, NoResponse> {
    let (body, unread) = body_before_upgrade(&mut stream, head.framing).await?;
    let body_length = body.len() as u64;
    ctx.permit_upgrades(&mut head);
    if let Some(tap) = ctx.tap(Direction::Up) {
        tap.on_data(&body);
    }

    let method = head.method.clone();
    let requested = head.upgrade.clone();
    let response_timeout = head.response_timeout(ctx.timeout());
    let sending = (head, body.into());
    let (ResponseHead { mut parts, challenge }, mut pooled) =
        await_response(pool, sending, respond, response_timeout, &Progress::default()).await?;
    ctx.rewrite_response(&mut parts.headers);
    if parts.status != StatusCode::SWITCHING_PROTOCOLS {
        if challenge.is_some() && !pooled.is_pinned() {
            pooled.close_after();
        }
        let passed = forward_response(parts, respond, &ctx, (&method, pooled, pool)).await?;
        let counted = |bytes: ByteCounts| ByteCounts { up: body_length, ..bytes };
        return Ok(ResponseSummary { bytes: passed.bytes.map(counted), ..passed });
    }

    let first_byte_at = Some(Instant::now());
    let Some(requested) = requested else { return Err(AgentFailure::UnexpectedUpgrade.into()) };
    let PooledConnection::Http1(conn) = pooled else {
        return Err(AgentFailure::UnexpectedUpgrade.into());
    };
    // A service may name the protocol differently than requested. The client decides whether to accept that.
    let protocol = parts.headers.remove(header::UPGRADE).unwrap_or_else(|| requested.clone());
    let service_io = timeout(LINGER, conn.upgraded()).await.map_err(|_| AgentFailure::BadResponse)?;
    let service_io = service_io.map_err(|_| NoResponse::ClientGone)?;
    let send = send_upgraded(parts, protocol, respond, &ctx)?;

    let half_close =
        if headers::has_token(&requested, "websocket") { HalfClose::Limited } else { HalfClose::Unlimited };
    let client_io = TunnelStream::new(send, stream, unread);
    let gone = client_io.reset();
    let up = AtomicU64::new(0);
    let down = AtomicU64::new(0);
    let client_io = InspectReader::new(client_io, observer(&up, ctx.tap(Direction::Up)));
    let service_io = InspectReader::new(service_io, observer(&down, ctx.tap(Direction::Down)));
    // An error is not a failure of the request, because both peers have seen how the connection ended.
    let _ = copy_bidirectional(client_io, service_io, gone, half_close).await;
    let bytes = Some(ByteCounts { up: body_length + up.into_inner(), down: down.into_inner() });
    Ok(ResponseSummary { bytes, first_byte_at, ..StatusCode::SWITCHING_PROTOCOLS.into() })
}

/// Forwards the service's 101 as a 200 that names the new protocol, since HTTP/2 has no 101. Returns the stream for the
/// bytes that follow.
fn send_upgraded(
    mut parts: response::Parts,
    protocol: HeaderValue,
    respond: &mut SendResponse<Bytes>,
    ctx: &impl RequestContext,
) -> Result<SendStream<Bytes>, NoResponse> {
    headers::strip(&mut parts.headers);
    check_size(&parts.headers)?;
    ctx.record_response(parts.status, &parts.headers);

    parts.status = StatusCode::OK;
    parts.version = Version::HTTP_2;
    parts.headers.insert(headers::UPGRADED, protocol);
    respond.send_response(Response::from_parts(parts, ()), false).map_err(|_| NoResponse::ClientGone)
}

/// Returns a callback that counts bytes and passes them to the tap.
fn observer(counter: &AtomicU64, tap: Option<Box<dyn BodyTap>>) -> impl FnMut(&[u8]) {
    move |data| {
        count(counter, data);
        if let Some(tap) = &tap {
            tap.on_data(data);
        }
    }
}
