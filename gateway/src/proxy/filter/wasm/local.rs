//! The plugins' hook for local replies.

use std::sync::Arc;

use http::header;
use piko_plugin_host::{Chain, RequestHead, ResponseHead};
use piko_policy::remove_identity;
use piko_wire::headers;
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::head::{anonymous_head, scheme};
use super::response::framed;
use crate::proxy::context::RequestContext;
use crate::proxy::local_reply::LocalReply;

/// Runs `on-local-response`. If the request has no plugin state yet, the hooks start from `chain`.
pub(crate) async fn run(
    chain: Option<Arc<Chain>>,
    session: &Session,
    ctx: &mut RequestContext,
    reply: &mut LocalReply,
) {
    let mut exchange = match (ctx.current.plugins.take(), chain) {
        (Some(exchange), _) => exchange,
        (None, Some(chain)) => Box::new(chain.start()),
        (None, None) => return,
    };
    let head = ResponseHead {
        status: reply.head.status,
        endpoint: Default::default(),
        upstream: None,
        headers: Arc::new(reply.head.headers.clone()),
    };
    let edited = exchange.on_local_response(|| rejected_head(session, ctx), head, reply.body.clone()).await;

    let (mut head, body) = framed(edited, reply.head.version);
    // A response with another status is no longer the node's error, and must not reveal which error it was.
    if head.status != reply.head.status {
        head.remove_header(&headers::ERROR);
        if let Some(state) = &mut ctx.current.policy {
            state.clear_error_headers();
        }
    }
    reply.head = head;
    reply.has_passed_plugins = true;
    if let Some(body) = body {
        reply.body = body;
    }
    ctx.current.plugins = Some(exchange);
}

/// The head of a rejected request without its credentials, which authentication may not have removed yet.
fn rejected_head(session: &Session, ctx: &RequestContext) -> RequestHead {
    let mut map = session.req_header().headers.clone();
    for name in [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, headers::AUTHORIZATION] {
        map.remove(name);
    }
    piko_login::strip_cookies(&mut map);
    remove_identity(&mut map);

    let endpoint = ctx
        .current
        .endpoint
        .as_ref()
        .map(|endpoint| endpoint.to_smolstr())
        .or_else(|| ctx.current.requested.clone());
    let tenant = endpoint.as_ref().and_then(|endpoint| Some(endpoint.split_once('/')?.0.into()));
    RequestHead { tenant, ..anonymous_head(session, ctx, scheme(session), endpoint, Arc::new(map)) }
}
