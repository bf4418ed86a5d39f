//! The responses that this node sends in place of a service's.
//!
//! [`for_failure`] builds the [`LocalReply`] for an error, with the details that [`error_fields`] selects. [`send`]
//! takes any local reply, also a policy's or a plugin's, through the response filters to the client.

mod error_fields;

use http::Method;
use piko_body::BodyStream;
use piko_policy::Failure;
use piko_wire::failure::BodyFields;
use piko_wire::headers;
use pingora_error::Result;
use pingora_proxy::Session;

use self::error_fields::Echoed;
use super::context::RequestContext;
use super::filter::{compress, request_id, wasm};
use super::gateway::Gateway;
use super::local_reply::{self, LocalReply};
use super::{agent_token, distrust, grpc_error};
use crate::downstream::client::Client;

/// Builds the node's error response, before any conversion for a gRPC client.
pub(super) fn for_failure(
    gateway: &Gateway,
    failure: Failure,
    session: &Session,
    ctx: &RequestContext,
) -> Result<LocalReply> {
    let mut reply = failure.reply();
    if failure == Failure::NotTcp
        && ctx.current.listener.as_ref().is_some_and(|name| gateway.router.has_only_udp(name))
    {
        reply.message = "endpoint serves only UDP datagrams";
    }
    let request = session.req_header();

    let mut hint = distrust::hint(failure, ctx);
    let mut agent_url = None;
    if ctx.has_agent_token {
        hint = Some("this address is for clients, and the request has an agent's token".to_owned());
        agent_url = agent_token::agent_url(&gateway.snapshot, ctx.head.host().unwrap_or_default());
    }

    let Echoed { host, endpoint } = error_fields::echoed(failure, &gateway.snapshot, request, ctx);
    let fields = BodyFields {
        gone: ctx.current.gone,
        host,
        endpoint,
        agent_url: agent_url.as_deref(),
        hint: hint.as_deref(),
        request_id: request.headers.get(headers::REQUEST_ID),
    };
    local_reply::for_failure(&reply, fields, request, &gateway.snapshot.pages)
}

/// Sends a response that this node generated. It passes the plugins, the policies' edits and compression first.
pub(super) async fn send(
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut RequestContext,
    mut reply: LocalReply,
) -> Result<()> {
    let chain = gateway.snapshot.plugins.current().filter(|chain| chain.sees_local_responses());
    if chain.is_some() && !reply.has_passed_plugins {
        Box::pin(wasm::local::run(chain, session, ctx, &mut reply)).await;
    }

    let LocalReply { mut head, mut body, message, .. } = reply;
    let request = session.req_header();
    request_id::echo(gateway.config().request_id, request, &mut head)?;
    if let Some(plugins) = &ctx.current.plugins {
        wasm::response::apply(plugins.response_edits(), &mut head)?;
    }
    if let Some(state) = &ctx.current.policy {
        state.edit_response(&request.headers, &mut head)?;
    }

    if grpc_error::convert(&mut head, &body, message, request, &ctx.current) {
        body.clear();
    }
    if let Some(encoder) = compress::negotiate(ctx, request, &mut head, body.is_empty(), &gateway.metrics) {
        let mut stream = Box::new(BodyStream::complete(body));
        stream.transform(encoder);
        while stream.run_filters().await.map_err(|error| Failure::from(error).into_error())? {}
        body = stream.take_data();
        head.insert_header(http::header::CONTENT_LENGTH, body.len())?;
    }

    // A response to HEAD has no body (RFC 9110, section 9.3.2), and HTTP/2 clients enforce that.
    let empty = body.is_empty() || session.req_header().method == Method::HEAD;
    let client = Client::of(&session.downstream_session)?;
    gateway.close_if_draining(&client);
    if empty {
        client.queue_head_only(head)?;
    } else {
        client.queue_head(head)?;
        client.queue_last_chunk(body)?;
    }
    client.flush(gateway.timeouts.write).await?;
    if !ctx.expects_continue {
        client.drain_body().await;
    }
    Ok(())
}
