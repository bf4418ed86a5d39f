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
use crate::upstream::handshake::{Rejection, occupy, raw, refuse_if_draining, verify};
use crate::upstream::state::Shared;

enum Owner {
    Local(Permitted),
    Remote(TunnelRelay),
}

/// Returns the headers of the 101. A draining node resumes its own tunnels, so that their streams can finish.
pub(in crate::upstream) async fn accept(
    mut request: Request<Incoming>,
    kind: Upgrade,
    addr: SocketAddr,
    watch: StateHandle,
    shared: Arc<Shared>,
) -> Result<HeaderMap, Rejection> {
    let grant = verify(request.headers(), &shared).await?.with_certificate_of(&request);
    let resume = ResumeRequest::read(request.headers()).ok_or_else(|| rejection(ResumeError::Closed))?;
    occupy(&watch, &grant, &shared)?;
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
    let tasks = shared.tunnels.clone();
    let abort = shared.abort.clone();
    let connection = async move {
        let Ok(upgraded) = upgrade.await else { return };
        let io = raw(upgraded, kind, &shared.options.tunnel).await;
        // The tunnel follows its own token and certificate, which may be others.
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
    watch.set_task(tasks.spawn(abort.run_until_cancelled_owned(Box::pin(connection))).abort_handle());
    Ok(headers)
}
