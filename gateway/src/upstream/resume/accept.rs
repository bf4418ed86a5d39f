//! The handshake of an agent that resumes a tunnel.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{HeaderMap, Request};
use hyper::body::Incoming;
use piko_net::limiter::StateHandle;
use piko_tunnel::handshake::{self, Upgrade};
use piko_tunnel::resume::ResumeError;
use piko_tunnel::resume::handshake::ResumeRequest;

use super::owner::{Permitted, ResumeAttempt, rejection};
use super::relay::TunnelRelay;
use crate::upstream::handshake::{Rejection, count_connection, into_tunnel_io, refuse_if_draining, verify};
use crate::upstream::state::PortState;

/// The node that has the tunnel's session, once it has accepted the attempt.
enum Owner {
    Local(Permitted),
    Remote(TunnelRelay),
}

/// Checks an attempt to resume, starts the task for its connection and returns the headers of the 101. A draining node
/// still resumes its own tunnels, so that their streams can finish.
pub(in crate::upstream) async fn accept(
    mut request: Request<Incoming>,
    kind: Upgrade,
    addr: SocketAddr,
    conn_state: StateHandle,
    shared: Arc<PortState>,
) -> Result<HeaderMap, Rejection> {
    let grant = verify(request.headers(), &shared).await?.with_certificate_of(&request);
    let resume = ResumeRequest::read(request.headers()).ok_or_else(|| rejection(ResumeError::Closed))?;
    count_connection(&conn_state, &grant, &shared)?;

    let is_relayed = resume.ticket.owner != shared.options.node_id.as_str();
    let attempt =
        ResumeAttempt { request: resume, principal: grant.principal(), from: addr.ip(), is_relayed };
    let owner = if is_relayed {
        refuse_if_draining(&shared)?;
        Owner::Remote(TunnelRelay::open(&attempt, &grant.tenant, &shared).await?)
    } else {
        Owner::Local(attempt.check(&shared.options.tunnels, &shared.snapshot).map_err(rejection)?)
    };
    shared.metrics.upstream.handshake_resumed(is_relayed);

    let headers = handshake::accepted(kind, request.headers(), shared.options.node_id.as_str());
    let upgrade = hyper::upgrade::on(&mut request);
    let tasks = shared.tasks.clone();
    let abort = shared.abort.clone();
    let connection = async move {
        let Ok(upgraded) = upgrade.await else { return };
        let io = into_tunnel_io(upgraded, kind, &shared.options.tunnel).await;
        // This connection's token and certificate may differ from the tunnel's, which the tunnel watches itself.
        let withdrawn = grant.withdrawn(&shared.snapshot, &shared.options.revocations);
        match owner {
            Owner::Local(mut permitted) => {
                let Some(closed) = permitted.attach(io).await else { return };
                tokio::select! {
                    _ = closed => {}
                    () = withdrawn => permitted.disconnect(),
                }
            }
            Owner::Remote(relay) => {
                tokio::select! {
                    () = relay.run(io) => {}
                    () = withdrawn => {}
                    // The agent resumes through another node.
                    () = shared.options.tunnels.until_draining() => {}
                }
            }
        }
    };
    let task = tasks.spawn(abort.run_until_cancelled_owned(Box::pin(connection)));
    conn_state.set_task(task.abort_handle());
    Ok(headers)
}
