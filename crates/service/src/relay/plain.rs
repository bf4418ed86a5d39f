//! Requests without a protocol upgrade.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use http::StatusCode;
use piko_tunnel::stream::body::RecvBody;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::framing::Framing;

use super::context::RequestContext;
use super::exchange::{ResponseSummary, await_response, forward_response, respond_during_upload};
use crate::client::body::Body;
use crate::client::error::{AgentFailure, NoResponse};
use crate::client::head::{AuthChallenge, ResponseHead};
use crate::client::pool::Pool;
use crate::client::request::{ClientId, ServiceRequest};

/// Sends the request to the service and forwards its response.
pub async fn serve(
    head: Box<ServiceRequest>,
    stream: Receiver,
    respond: &mut SendResponse<Bytes>,
    ctx: impl RequestContext,
    pool: &Pool,
) -> Result<ResponseSummary, NoResponse> {
    let method = head.method.clone();
    let connection_auth = head.connection_auth;
    let via_load_balancer = head.client.as_ref().is_some_and(ClientId::via_load_balancer);
    let response_timeout = head.response_timeout(ctx.timeout());
    let stalled = stream.stalled();
    let (body, progress) = upload(stream, head.framing, &ctx);
    let progress = progress.unwrap_or_default();

    let (ResponseHead { mut parts, challenge }, mut pooled) =
        await_response(pool, (head, body), respond, response_timeout, &progress).await?;
    if parts.status == StatusCode::SWITCHING_PROTOCOLS {
        // Returning drops the connection.
        return Err(AgentFailure::UnexpectedUpgrade.into());
    }
    let is_continued = challenge == Some(AuthChallenge::Continued);
    if pooled.is_pinned() {
        // A load balancer may reuse its connection for another client with the same address, so authentication through
        // one lasts for a single request, as in IIS.
        if via_load_balancer && !is_continued {
            pooled.close_after();
        }
    } else if is_continued && connection_auth {
        // The login could continue only on this connection, and nothing leads the client's next request back to it.
        return Err(AgentFailure::ConnectionAuth.into());
    } else if challenge.is_some() {
        // The service may attribute later requests on this connection to this client's user.
        pooled.close_after();
    }

    ctx.rewrite_response(&mut parts.headers);
    let status = parts.status;
    let responding = pin!(forward_response(parts, respond, &ctx, (&method, pooled, pool)));
    respond_during_upload(responding, status, (&progress, &stalled), ctx.endpoint()).await
}

/// Builds the request body, and the tracker of its upload progress.
pub fn upload(
    stream: Receiver,
    framing: Framing,
    ctx: &impl RequestContext,
) -> (Body, Option<Arc<Progress>>) {
    if stream.is_end_stream() {
        return (Body::default(), None);
    }
    let length = match framing {
        Framing::Length(length) => Some(length),
        Framing::Absent | Framing::Open => None,
    };
    let body = RecvBody::new(stream, length);
    let progress = body.progress();
    (ctx.request_body(body), Some(progress))
}
