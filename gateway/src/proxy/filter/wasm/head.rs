//! The head of a request as plugins see it.

use std::sync::Arc;

use http::HeaderMap;
use piko_plugin_host::{Protocol, RequestHead};
use pingora_proxy::Session;
use smol_str::SmolStr;

use crate::downstream::exchange;
use crate::downstream::head::forwarded;
use crate::proxy::context::RequestContext;

/// The request as plugins see it, without the identity of a token.
pub(super) fn anonymous_head(
    session: &Session,
    ctx: &RequestContext,
    scheme: &'static str,
    endpoint: Option<SmolStr>,
    headers: Arc<HeaderMap>,
) -> RequestHead {
    RequestHead {
        method: session.req_header().method.clone(),
        target: String::from_utf8_lossy(session.req_header().raw_path()).into(),
        authority: ctx.head.host().unwrap_or_default().into(),
        scheme: SmolStr::new_static(scheme),
        client: ctx.client_info.address.ip(),
        connection: (ctx.head.protocol() == piko_wire::Protocol::Tcp).then_some(Protocol::Tcp),
        tls: exchange::tls_of(session.req_header()).cloned(),
        claims: None,
        tenant: None,
        endpoint,
        via: ctx.via().to_vec(),
        headers,
        state: None,
        generation: Some(ctx.generation.into()),
    }
}

/// `http` or `https`, as the client sees it. A trusted proxy's `X-Forwarded-Proto` takes precedence.
pub(super) fn scheme(session: &Session) -> &'static str {
    match forwarded::is_forwarded_secure(&session.req_header().headers) {
        Some(true) => "https",
        Some(false) => "http",
        None => forwarded::scheme(session),
    }
}
