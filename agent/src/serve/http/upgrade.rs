//! A request for another protocol, and the bytes both ways after the service's 101.

use std::sync::atomic::AtomicU64;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use http::{Response, StatusCode, Version, header};
use piko_tunnel::stream::byte_stream::TunnelStream;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::framing::{BadFraming, Framing, UPGRADE_BODY_TIME};
use piko_wire::headers;
use tokio::time::timeout;
use tokio_util::io::InspectReader;

use super::exchange::{AnswerSummary, ByteCounts, RequestContext, count, first_of, pass_on};
use crate::client::error::{Failure, NoAnswer};
use crate::client::pool::{Carrier, Pool};
use crate::client::request::Criteria;
use crate::client::response;
use crate::inspect::capture::{Tap, Way};
use crate::io::copy::splice;
use crate::limits::LINGER;

/// The body of a request for an upgrade, and what came of the new protocol's bytes behind it. The node has all of it
/// before it asks.
async fn body_before_upgrade(stream: &mut Receiver, framing: Framing) -> Result<(Bytes, Bytes), NoAnswer> {
    let Framing::Length(length @ 1..) = framing else { return Ok((Bytes::new(), Bytes::new())) };
    let length = usize::try_from(length).map_err(|_| BadFraming::UpgradeBodyTooLarge)?;
    let reading = async {
        let mut read = BytesMut::new();
        while read.len() < length {
            let data = stream.data().await.ok_or(BadFraming::Length)?;
            read.extend_from_slice(&data.map_err(|_| NoAnswer::ClientGone)?);
        }
        let body = read.split_to(length).freeze();
        Ok((body, read.freeze()))
    };
    timeout(UPGRADE_BODY_TIME, reading).await.unwrap_or(Err(BadFraming::Length.into()))
}

/// An upgrade: after the service's 101 the stream is bytes both ways. Any other answer passes as it is. Its
/// connection never serves another request: it belongs to this one, whatever the service makes of it. Where the
/// listener permits none of the protocols, the request goes on without, as RFC 9110 (section 7.8) has it.
pub(super) async fn serve(
    mut ask: Box<Criteria>,
    mut stream: Receiver,
    respond: &mut SendResponse<Bytes>,
    going: RequestContext<'_>,
    pool: &Pool,
) -> Result<AnswerSummary, NoAnswer> {
    let (body, unread) = body_before_upgrade(&mut stream, ask.framing).await?;
    let before = body.len() as u64;
    ask.permit_upgrades(&going.service.upgrades);
    if let Some(tap) = going.tap(Way::Up) {
        tap.take(&body);
    }
    let (method, asked) = (ask.method.clone(), ask.upgrade.clone());
    let patience = ask.patience(going.service.timeout);
    let asking = (ask, body.into());
    let (response, mut carrier) = first_of(pool, asking, respond, patience, &Progress::default()).await?;
    let (mut parts, body) = response.into_parts();
    if let Some(way_back) = &going.way_back {
        way_back.map(&mut parts.headers);
    }
    if parts.status != StatusCode::SWITCHING_PROTOCOLS {
        let said = response::settle(&method, &mut parts)?;
        if !said.reusable || response::connection_login(&parts).is_some() && !carrier.is_held() {
            carrier.close_after();
        }
        let passed = pass_on(parts, body, &said, respond, &going, (&method, carrier, pool)).await?;
        let counted = |moved: ByteCounts| ByteCounts { up: before, ..moved };
        return Ok(AnswerSummary { moved: passed.moved.map(counted), ..passed });
    }
    let answered = Some(Instant::now());
    let (Some(asked), Carrier::Http1(link)) = (asked, carrier) else {
        return Err(Failure::UnexpectedUpgrade.into());
    };
    // Services have names of their own for what they were asked for; whether it will do, the client sees.
    let protocol = parts.headers.remove(header::UPGRADE).unwrap_or_else(|| asked.clone());
    let far = timeout(LINGER, link.upgraded()).await.map_err(|_| Failure::BadResponse)?;
    headers::strip(&mut parts.headers);
    if let Some(seen) = going.seen {
        seen.answered(parts.status, &parts.headers);
    }
    parts.status = StatusCode::OK;
    parts.version = Version::HTTP_2;
    parts.headers.insert(headers::UPGRADED, protocol);
    let sent = respond.send_response(Response::from_parts(parts, ()), false);
    let send = sent.map_err(|_| NoAnswer::ClientGone)?;
    let websocket = headers::has_token(&asked, "websocket");
    let near = TunnelStream::new(send, stream, unread);
    let gone = near.reset();
    let (up, down) = (AtomicU64::new(0), AtomicU64::new(0));
    let near = InspectReader::new(near, seen_by(&up, going.tap(Way::Up)));
    let far = InspectReader::new(far, seen_by(&down, going.tap(Way::Down)));
    // How it ends is no failure: both sides have seen it.
    let _ = splice(near, far, gone, websocket).await;
    let moved = Some(ByteCounts { up: before + up.into_inner(), down: down.into_inner() });
    Ok(AnswerSummary { moved, answered, ..StatusCode::SWITCHING_PROTOCOLS.into() })
}

/// Counts what is read, and shows it to the inspector.
fn seen_by(counter: &AtomicU64, tap: Option<Box<Tap>>) -> impl FnMut(&[u8]) {
    move |data| {
        count(counter, data);
        if let Some(tap) = &tap {
            tap.take(data);
        }
    }
}
