//! The relay of a resumed connection that has reached a node other than the tunnel's owner. The connection travels as
//! one stream of their peer link.

use std::sync::Arc;

use bytes::Bytes;
use h2::Reason;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode};
use piko_policy::share::Tenant;
use piko_tunnel::io::BoxIo;
use piko_tunnel::limits::{FLUSH_DELAY, HANDSHAKE_TIMEOUT};
use piko_tunnel::resume::ResumeError;
use piko_tunnel::resume::handshake::{ResumeRequest, UNKNOWN_OWNER};
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::byte_stream::TunnelStream;
use tokio::io::{AsyncWriteExt as _, copy, split};
use tokio::time::{sleep, timeout};

use super::owner::{ResumeAttempt, rejection};
use crate::peer::query::{PREFIX, RESUME_PATH};
use crate::route::InFlight;
use crate::snapshot::Current;
use crate::upstream::handshake::Rejection;
use crate::upstream::inventory::Tunnels;
use crate::upstream::state::PortState;

/// The header with what the relaying node has established, as `PRINCIPAL ADDRESS`. The token does not cross the link.
const AGENT: HeaderName = HeaderName::from_static("x-piko-agent");

/// The relaying node's stream to the owner.
pub(super) struct TunnelRelay {
    stream: TunnelStream,
    /// Keeps the link's lane open.
    _link: InFlight,
}

impl TunnelRelay {
    /// Passes the attempt to the owner, and returns its decision.
    pub(super) async fn open(
        attempt: &ResumeAttempt,
        tenant: &Tenant,
        shared: &PortState,
    ) -> Result<TunnelRelay, Rejection> {
        let owner = attempt.request.ticket.owner.parse().ok().filter(|id| shared.links.is_member(id));
        let Some(owner) = owner else { return Err(unknown_owner(shared)) };

        let open = async {
            let link = shared.router.link(&owner, tenant)?;
            let (lane, _) = link.target().open().await;
            let mut request = Request::post(format!("http://piko{PREFIX}{RESUME_PATH}"))
                .header(AGENT, format!("{} {}", attempt.principal, attempt.from))
                .body(())
                .ok()?;
            request.headers_mut().extend(attempt.request.headers());
            let opener = lane.transport.opener();
            let (response, send) = opener.ready().await.ok()?.send_request(request, false).ok()?;
            let (head, body) = response.await.ok()?.into_parts();
            let stream = TunnelStream::new(send, opener.windows().receive(body), Bytes::new());
            Some((head.status, TunnelRelay { stream, _link: link }))
        };
        match timeout(HANDSHAKE_TIMEOUT, open).await.ok().flatten() {
            Some((StatusCode::OK, relay)) => Ok(relay),
            Some((StatusCode::GONE, _)) => Err(rejection(ResumeError::Closed)),
            Some((StatusCode::CONFLICT, _)) => Err(rejection(ResumeError::Offset)),
            _ => Err(Rejection::new(
                StatusCode::BAD_GATEWAY,
                "node_unreachable",
                "the tunnel's node does not respond",
            )),
        }
    }

    /// Copies both ways until the owner has closed the stream, which it also does for a silent agent.
    pub(super) async fn run(mut self, agent: BoxIo) {
        let reset = self.stream.reset();
        // A write to a silent agent blocks, so the copy alone would miss it.
        let closed = async {
            reset.await;
            sleep(FLUSH_DELAY).await;
        };

        let (mut from_agent, mut to_agent) = split(agent);
        let (mut from_owner, mut to_owner) = split(&mut self.stream);
        let inbound = async {
            let _ = copy(&mut from_agent, &mut to_owner).await;
            // Unlike a reset, this delivers what is queued.
            let _ = to_owner.shutdown().await;
            sleep(HANDSHAKE_TIMEOUT).await;
        };
        tokio::select! {
            () = inbound => {}
            () = closed => {}
            _ = copy(&mut from_owner, &mut to_agent) => {}
        }
    }
}

/// Returns the rejection for a ticket whose owner is no member of the cluster, as far as this node knows.
fn unknown_owner(shared: &PortState) -> Rejection {
    if !shared.router.has_joined() {
        let message = "this node has not joined its cluster yet";
        return Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "node_unreachable", message);
    }
    Rejection::new(StatusCode::GONE, UNKNOWN_OWNER, "the tunnel's node is not in this cluster")
}

/// Serves the owner's end of a relay: decides on the attempt, and continues the tunnel on the stream.
pub(crate) async fn serve_relayed(incoming: Incoming, tunnels: Arc<Tunnels>, snapshot: Current) {
    let Incoming { request, mut respond } = incoming;
    let Some(attempt) = read_attempt(request.headers()) else {
        return respond.send_reset(Reason::PROTOCOL_ERROR);
    };
    let decision = attempt.check(&tunnels, &snapshot);
    let mut response = Response::new(());
    if let Err(error) = &decision {
        *response.status_mut() = rejection(*error).status;
    }

    let sent = respond.send_response(response, decision.is_err());
    if let Ok(send) = sent
        && let Ok(mut permitted) = decision
    {
        permitted.attach(Box::new(TunnelStream::new(send, request.into_body(), Bytes::new()))).await;
    }
}

fn read_attempt(headers: &HeaderMap) -> Option<ResumeAttempt> {
    let (principal, from) = headers.get(AGENT)?.to_str().ok()?.split_once(' ')?;
    let request = ResumeRequest::read(headers)?;
    Some(ResumeAttempt {
        request,
        principal: principal.to_owned(),
        from: from.parse().ok()?,
        is_relayed: true,
    })
}
