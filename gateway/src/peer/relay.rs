//! One stream of another node to an agent of this one, stream to stream, with no HTTP/1 in between.
//!
//! ```text
//!             link              tunnel
//!  request ──Receiver──► up ────Sender────►  agent
//!          ◄──Sender─── down ◄──Receiver───  its answer, 1xx and trailers with it
//! ```
//! The directions know nothing of each other, except that the answer's end ends the upload: HTTP has
//! no use for the rest of a request that was answered. A reset of either side reaches the other. This node
//! judges the answer. A request without a body goes to another agent if no service got it, or if the tunnel broke before
//! the answer and it may be repeated.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use http::{HeaderMap, Method, Request, Response, request};
use piko_cluster::Hop;
use piko_telemetry::traces::{Context, Recording, TRACEPARENT, Traces};
use piko_tunnel::FrameSize;
use piko_tunnel::agent_session::Incoming;
use piko_tunnel::blame::{self, late};
use piko_tunnel::body::RecvBody;
use piko_tunnel::doubt::Waiting;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_tunnel::node_session::Opener;
use piko_tunnel::receive::{ReceiveError, Receiver};
use piko_tunnel::send::{SendBodyError, Sender};
use piko_wire::{EndpointKey, NodeId, Protocol, RouteKey, grpc, headers};
use smol_str::ToSmolStr as _;
use tokio::time::timeout;
use tracing::debug;

use super::watch::{Head, MAX_TRIES, Stop, Watch};
use crate::error::Failure;
use crate::route::affinity::Key;
use crate::route::health::{Fault, Verdict};
use crate::route::target::Lane;
use crate::route::{Ask, FailedWay, InFlight, Resend, Router};

/// How long what a client said before it went may take to the service, which may read no more.
const LAST_WORDS: Duration = Duration::from_secs(10);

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
        let Some((there, opener, sender)) = opened else {
            let (why, _) = router.why_none(&route, &tried);
            debug!(%endpoint, ?protocol, why = why.reply().words, "refused a peer's request");
            let full = why == Failure::TunnelOverloaded;
            return respond.send_reset(if full { blame::full() } else { Reason::REFUSED_STREAM });
        };
        tried.push(there.way());
        let whole = body.as_ref().is_none_or(Receiver::is_end_stream);
        let mut watch = Watch { router, route: &route, tried: &tried, there, whole, repeatable, hedge: None };
        watch.hedge = watch.there.trial().filter(|_| repeatable && watch.may_go_elsewhere());
        let spare = watch.may_go_here().then(|| parts.clone());
        let stop = match pump((parts, body.take()), &mut respond, &size, sender, &opener, &watch).await {
            Ok(()) => return,
            Err(stop) => stop,
        };
        parts = match (stop, spare) {
            (Stop::Elsewhere, Some(spare)) if watch.may_go_here() => spare,
            // The service may have acted on it.
            (Stop::Reset(reason), Some(spare))
                if reason == blame::broke() && repeatable && watch.may_go_here() =>
            {
                spare
            }
            (Stop::Elsewhere, _) => return respond.send_reset(Reason::REFUSED_STREAM),
            (Stop::Reset(reason), _) => return respond.send_reset(reason),
            (Stop::BrokeOff, _) => return,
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

/// Is it a TCP connection or an upgrade? Their bytes come after the answer.
fn wants_byte_stream(request: &request::Parts) -> bool {
    request.method == Method::CONNECT || request.headers.contains_key(headers::UPGRADE)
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
    let there = router.link(node).ok_or(Reason::REFUSED_STREAM)?;
    let (Lane { opener, .. }, sender) = there.target().open().await;
    let sender = sender.map_err(|_| Reason::REFUSED_STREAM)?;
    let watch = Watch { router, route, tried: &[], there, whole: false, repeatable: false, hedge: None };
    match pump(request, respond, size, sender, &opener, &watch).await {
        Ok(()) => Ok(()),
        Err(Stop::Reset(reason)) => Err(reason),
        Err(Stop::Elsewhere) => Err(Reason::REFUSED_STREAM),
        Err(Stop::BrokeOff) => Ok(()),
    }
}

async fn open(
    router: &Router,
    route: &RouteKey,
    repeatable: bool,
    key: Option<Key>,
    resend: Resend,
    tried: &mut Vec<FailedWay>,
) -> Option<(InFlight, Opener, SendRequest<Bytes>)> {
    while tried.len() < MAX_TRIES {
        let there = router.select_local(route, Ask { tried, repeatable, key }, resend).await?;
        let (Lane { opener, .. }, sender) = there.target().open().await;
        match sender {
            Ok(sender) => return Some((there, opener, sender)),
            Err(_) => tried.push(there.way()),
        }
    }
    None
}

/// Moves the request one way and the response the other, until the response is complete or one breaks.
/// What is dropped unfinished is reset: the agent sees CANCEL where the client went away.
async fn pump(
    (parts, body): (request::Parts, Option<Receiver>),
    respond: &mut SendResponse<Bytes>,
    size: &FrameSize,
    mut sender: SendRequest<Bytes>,
    opener: &Opener,
    watch: &Watch<'_>,
) -> Result<(), Stop> {
    let body = body.filter(|body| !body.is_end_stream());
    let connect = parts.method == Method::CONNECT;
    if let Some(body) = &body
        && wants_byte_stream(&parts)
    {
        body.be_patient();
    }
    let waiting = opener.wait();
    let sent = sender.send_request(Request::from_parts(parts, ()), body.is_none());
    let (response, upload) = sent.map_err(|_| Reason::REFUSED_STREAM)?;
    let up = async {
        match body {
            None => Ok(()),
            Some(body) => send_up(body, opener.sender(upload)).await,
        }
    };
    let down = send_down((response, waiting), respond, size, opener, connect, watch);
    tokio::pin!(up, down);
    tokio::select! {
        done = &mut down => match done? {
            Remainder::Nothing => Ok(()),
            Remainder::RestOfUpload => up.await.map_err(Stop::Reset),
            Remainder::LastWords => {
                // How it ends, its stream tells the agent.
                let _ = timeout(LAST_WORDS, up).await;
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
    (mut response, waiting): (ResponseFuture, Waiting),
    respond: &mut SendResponse<Bytes>,
    size: &FrameSize,
    opener: &Opener,
    connect: bool,
    watch: &Watch<'_>,
) -> Result<Remainder, Stop> {
    let mut informational = 0;
    let response = loop {
        let head = tokio::select! {
            head = watch.head(&mut response, opener) => head?,
            // The client hung up before there was an answer, or the other node has waited long enough.
            reset = poll_fn(|cx| respond.poll_reset(cx)) => {
                if reset.is_ok_and(|reason| reason == late()) {
                    watch.there.judge(Verdict::Bad(Fault::Timeout));
                }
                return Err(Reason::CANCEL.into());
            }
        };
        match head {
            // More are dropped, and the wait goes on.
            Head::Informational(_) if informational == MAX_INFORMATIONAL => {}
            Head::Informational(head) => {
                informational += 1;
                respond.send_informational(head).map_err(|_| Reason::INTERNAL_ERROR)?;
            }
            Head::Final(response) => break response,
        }
    };
    // The head is here: from now on the service may be silent, and that is no reason to doubt the tunnel.
    drop(waiting);
    let (mut parts, body) = response.into_parts();
    watch.name_agent(&mut parts.headers);
    let body = opener.windows().receive(body);
    let end = body.is_end_stream();
    let byte_stream = match connect {
        true => parts.status.is_success(),
        false => parts.headers.contains_key(headers::UPGRADED),
    };
    let after = if byte_stream { Remainder::RestOfUpload } else { Remainder::Nothing };
    if byte_stream || grpc::may_stay_open(&parts.headers) {
        watch.there.rest();
    }
    if byte_stream {
        body.be_patient();
    }
    let stalled = body.stalled();
    headers::keep_unindexed(&mut parts.headers);
    let download = respond.send_response(Response::from_parts(parts, ()), end);
    let download = download.map_err(|_| Reason::INTERNAL_ERROR)?;
    if end {
        return Ok(after);
    }
    tokio::select! {
        sent = Sender::new(download, size.clone()).body(RecvBody::new(body, None)) => match sent {
            Ok(()) => Ok(after),
            Err(SendBodyError::Source(ReceiveError::Stream(_))) => Err(Stop::BrokeOff),
            Err(SendBodyError::Source(e)) => Err(e.reset_reason().into()),
            Err(SendBodyError::Stream(_)) if byte_stream => Ok(Remainder::LastWords),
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
    LastWords,
}
