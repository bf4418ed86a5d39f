//! One stream of another node: which agent of this one gets it, or which third node. `pump.rs` moves it.
//!
//! A request without a body goes to another agent if no service got it, or if the tunnel broke before the answer and it may
//! be repeated.

use std::future::poll_fn;

use bytes::Bytes;
use h2::Reason;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{HeaderMap, Method, Request, request};
use piko_cluster::Hop;
use piko_telemetry::traces::{Context, Recording, TRACEPARENT, Traces};
use piko_tunnel::FrameSize;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::session::node::Opener;
use piko_tunnel::stream::classify;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{EndpointKey, NodeId, Protocol, RouteKey, headers};
use smol_str::ToSmolStr as _;
use tracing::debug;

use super::attempt::{MAX_TRIES, RelayAttempt, Stop};
use super::pump::{pump, wants_byte_stream};
use crate::error::Failure;
use crate::route::affinity::Key;
use crate::route::target::Lane;
use crate::route::{Criteria, Exclusion, InFlight, Resend, Router};

/// Relays one stream. A stream that no agent here started on is refused, so that the other node
/// may send it elsewhere whatever its method.
pub(super) async fn relay(incoming: Incoming, router: &Router) {
    let Incoming { request, mut respond } = incoming;
    // As at the proxy port: bytes come by CONNECT and go to listeners of bytes alone.
    let protocol = if request.method() == Method::CONNECT { Protocol::Tcp } else { Protocol::Http };
    let Some(endpoint) = EndpointKey::of_stream(request.headers()) else {
        respond.send_reset(Reason::PROTOCOL_ERROR);
        return;
    };
    let route = endpoint.by(protocol);
    let (mut parts, body) = request.into_parts();
    let size = body.frame_size().clone();
    headers::keep_unindexed(&mut parts.headers);
    let Some(hop) = hop(&mut parts.headers) else { return respond.send_reset(Reason::PROTOCOL_ERROR) };
    if let Some((node, Hop::Last)) = hop.next() {
        if let Err(reason) = pass_on(router, &node, &route, (parts, Some(body)), &mut respond, &size).await {
            debug!(%endpoint, node.id = %node, ?reason, "did not pass a peer's request on");
            respond.send_reset(reason);
        }
        return;
    }
    // It is for the choice here, and no agent's business. Nodes of earlier versions name a login alone.
    let key = parts.headers.remove(headers::AFFINITY).and_then(|key| Key::read(&key));
    let key = key.or_else(|| parts.headers.get(headers::CLIENT).map(|name| Key::of(name.as_bytes())));
    let repeatable = parts.method.is_idempotent() && body.is_end_stream();
    let bodyless = body.is_end_stream() || wants_byte_stream(&parts);
    let resend = Resend::take(&mut parts.headers, bodyless);
    let (mut body, mut tried) = (Some(body), Vec::new());
    loop {
        let opened = tokio::select! {
            opened = open(router, &route, repeatable, key, resend, &mut tried) => opened,
            // The client is gone, or the other node asks elsewhere.
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return,
        };
        let Some((in_flight, opener, sender)) = opened else {
            let (why, _) = router.no_upstream_reason(&route, &tried);
            debug!(%endpoint, ?protocol, why = why.reply().message, "refused a peer's request");
            let full = why == Failure::TunnelOverloaded;
            return respond.send_reset(if full {
                classify::overload_reason()
            } else {
                Reason::REFUSED_STREAM
            });
        };
        tried.push(in_flight.exclusion());
        let whole = body.as_ref().is_none_or(Receiver::is_end_stream);
        let mut attempt =
            RelayAttempt { router, route: &route, tried: &tried, in_flight, whole, repeatable, hedge: None };
        attempt.hedge = attempt.in_flight.probe().filter(|_| repeatable && attempt.may_go_elsewhere());
        let spare = attempt.may_go_here().then(|| parts.clone());
        let stop = match pump((parts, body.take()), &mut respond, &size, sender, &opener, &attempt).await {
            Ok(()) => return,
            Err(stop) => stop,
        };
        parts = match (stop, spare) {
            (Stop::Elsewhere, Some(spare)) if attempt.may_go_here() => spare,
            // The service may have acted on it.
            (Stop::Reset(reason), Some(spare))
                if reason == classify::tunnel_lost_reason() && repeatable && attempt.may_go_here() =>
            {
                spare
            }
            (Stop::Elsewhere, _) => return respond.send_reset(Reason::REFUSED_STREAM),
            (Stop::Reset(reason), _) => return respond.send_reset(reason),
            (Stop::Truncated, _) => return,
        };
    }
}

/// The stream's span, if the node that it comes from traces it: what goes on from here is a part of it.
pub(super) fn traced(request: &mut Request<Receiver>, traces: &Traces) -> Option<Recording> {
    if !traces.is_on() {
        return None;
    }
    let mut span = traces.join(Context::of(request.headers()), || "relay".into())?;
    request.headers_mut().insert(TRACEPARENT, span.traceparent());
    let endpoint = EndpointKey::of_stream(request.headers());
    span.set("piko.endpoint", endpoint.as_ref().map(EndpointKey::to_smolstr));
    Some(span)
}

/// What the stream asks of this node. Returns `None` if that cannot be read. The header is taken off: the next node
/// gives the stream to an agent of its own, or refuses it.
fn hop(headers: &mut HeaderMap) -> Option<Hop> {
    match headers.remove(headers::THROUGH) {
        None => Some(Hop::Last),
        Some(node) => Some(Hop::Through(node.to_str().ok()?.parse().ok()?)),
    }
}

/// Passes a stream on to another node, over this one's own link and no other way.
async fn pass_on(
    router: &Router,
    node: &NodeId,
    route: &RouteKey,
    request: (request::Parts, Option<Receiver>),
    respond: &mut SendResponse<Bytes>,
    size: &FrameSize,
) -> Result<(), Reason> {
    let in_flight = router.link(node).ok_or(Reason::REFUSED_STREAM)?;
    let (Lane { opener, .. }, sender) = in_flight.target().open().await;
    let sender = sender.map_err(|_| Reason::REFUSED_STREAM)?;
    let attempt =
        RelayAttempt { router, route, tried: &[], in_flight, whole: false, repeatable: false, hedge: None };
    match pump(request, respond, size, sender, &opener, &attempt).await {
        Ok(()) => Ok(()),
        Err(Stop::Reset(reason)) => Err(reason),
        Err(Stop::Elsewhere) => Err(Reason::REFUSED_STREAM),
        Err(Stop::Truncated) => Ok(()),
    }
}

async fn open(
    router: &Router,
    route: &RouteKey,
    repeatable: bool,
    key: Option<Key>,
    resend: Resend,
    tried: &mut Vec<Exclusion>,
) -> Option<(InFlight, Opener, SendRequest<Bytes>)> {
    while tried.len() < MAX_TRIES {
        let in_flight = router.select_local(route, Criteria { tried, repeatable, key }, resend).await?;
        let (Lane { opener, .. }, sender) = in_flight.target().open().await;
        match sender {
            Ok(sender) => return Some((in_flight, opener, sender)),
            Err(_) => tried.push(in_flight.exclusion()),
        }
    }
    None
}
