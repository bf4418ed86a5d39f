//! WASM plugins: hands the heads to the plugin chain and applies its verdict.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use piko_auth::Claims;
use piko_plugin_host::{Answer, Chain, Edit, Outcome, RequestHead, ResponseChain, ResponseHead};
use piko_tunnel::boxed::boxed;
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use smol_str::{SmolStr, ToSmolStr as _};

use super::{Filter, Flow, Report, Step};
use crate::error::Failure;
use crate::plugins::Plugins;
use crate::proxy::context::RequestContext;
use crate::proxy::head::{edit_headers, forwarded};
use crate::proxy::local_reply::LocalReply;
use crate::proxy::trace;
use crate::route::{Destination, RequestedName, Router};

/// Runs the current plugin chain, which reloads independently of the policy and matches endpoints itself.
pub(crate) struct WasmFilter {
    plugins: Arc<Plugins>,
    router: Arc<Router>,
}

impl Filter for WasmFilter {
    fn request_filter<'a>(&'a self, session: &'a mut Session, ctx: &'a mut RequestContext) -> Step<'a, Flow> {
        match self.plugins.current() {
            Some(chain) => Step::Pending(boxed(|| self.on_request(chain, session, ctx))),
            None => Step::Ready(Ok(Flow::Continue)),
        }
    }

    fn response_filter<'a>(
        &'a self,
        _: &'a Session,
        response: &'a mut ResponseHeader,
        ctx: &'a RequestContext,
    ) -> Step<'a, ()> {
        match ctx.extensions.get::<Arc<ResponseChain>>() {
            Some(chain) => Step::Pending(boxed(|| on_response(chain, response, ctx.endpoint.as_ref()))),
            None => Step::Ready(Ok(())),
        }
    }

    fn explain(&self, report: &mut Report<'_>) {
        let endpoint = report.endpoint.map(EndpointKey::to_smolstr);
        report.plugins =
            self.plugins.current().map(|chain| chain.seeing(endpoint.as_deref())).unwrap_or_default();
    }
}

impl WasmFilter {
    pub(crate) fn new(plugins: Arc<Plugins>, router: Arc<Router>) -> WasmFilter {
        WasmFilter { plugins, router }
    }

    async fn on_request(
        &self,
        chain: Arc<Chain>,
        session: &mut Session,
        ctx: &mut RequestContext,
    ) -> Result<Flow> {
        let requested = ctx.destination.take();
        let name = requested.as_ref().map(|destination| destination.endpoint.to_smolstr());
        let (outcome, seen_by) = call(chain, session, ctx, name.clone()).await;
        trace::plugins(ctx);
        let destination = match outcome {
            Outcome::Next { endpoint, .. } => {
                let unchanged =
                    requested.filter(|old| endpoint == name && !old.endpoint.endpoint.is_wildcard());
                unchanged.map_or_else(|| self.reroute(endpoint), Ok).map_err(Failure::into_error)?
            }
            Outcome::Answer(response) => {
                ctx.endpoint = requested.map(|destination| destination.endpoint);
                ctx.plugin = seen_by.last().map(SmolStr::from);
                return Ok(Flow::Respond(Box::new(local_reply(response)?)));
            }
            Outcome::Failed => {
                ctx.plugin = seen_by.last().map(SmolStr::from);
                return Err(Failure::Plugin.into_error());
            }
        };
        // A plugin may have named a different part of a wildcard than the client's host does.
        if !destination.fits_host(ctx.head.host().unwrap_or_default()) {
            return Err(Failure::NotPermitted.into_error());
        }
        ctx.destination = Some(destination);
        if seen_by.wants_response() {
            ctx.extensions.insert(Arc::new(seen_by));
        }
        Ok(Flow::Continue)
    }

    fn reroute(&self, name: Option<SmolStr>) -> Result<Destination, Failure> {
        let key = name.ok_or(Failure::MissingEndpoint)?.parse().map_err(|_| Failure::InvalidEndpoint);
        let EndpointKey { tenant, endpoint } = key?;
        if endpoint.is_wildcard() {
            return Err(Failure::InvalidEndpoint);
        }
        self.router.resolve(&tenant, &RequestedName::Exact(endpoint))
    }
}

/// Runs the request hooks and applies their header edits.
async fn call(
    chain: Arc<Chain>,
    session: &mut Session,
    ctx: &RequestContext,
    endpoint: Option<SmolStr>,
) -> (Outcome, ResponseChain) {
    let (identity, scheme) = (ctx.identity.as_ref(), SmolStr::new_static(scheme(session)));
    // The session has no headers while the plugins borrow them. Do not return before they are put back.
    let borrowed = Arc::new(edit_headers(session.req_header_mut(), std::mem::take));
    let head = RequestHead {
        method: session.req_header().method.clone(),
        target: String::from_utf8_lossy(session.req_header().raw_path()).into(),
        authority: ctx.head.host().unwrap_or_default().into(),
        scheme,
        client: ctx.client_info.address(),
        claims: identity.and_then(|identity| identity.claims.as_deref()).map(json),
        tenant: identity.and_then(|identity| identity.tenant.as_ref()).map(|tenant| tenant.as_str().into()),
        endpoint,
        headers: borrowed.clone(),
    };
    let (mut outcome, seen_by) = chain.on_request(head).await;
    edit_headers(session.req_header_mut(), |headers| {
        // Copies only if a failed call still holds them.
        *headers = Arc::unwrap_or_clone(borrowed);
        if let Outcome::Next { edits, .. } = &mut outcome {
            edits.drain(..).for_each(|edit| edit.apply(headers));
        }
    });
    (outcome, seen_by)
}

/// Runs the response hooks of the plugins that saw the request.
async fn on_response(
    chain: &ResponseChain,
    response: &mut ResponseHeader,
    endpoint: Option<&EndpointKey>,
) -> Result<()> {
    let head = ResponseHead {
        status: response.status,
        endpoint: endpoint.map(EndpointKey::to_smolstr).unwrap_or_default(),
        headers: Arc::new(response.headers.clone()),
    };
    let (status, edits) = chain.on_response(head).await.ok_or_else(|| Failure::Plugin.into_error())?;
    if status != response.status {
        response.set_status(status)?;
    }
    for edit in edits {
        match edit {
            Edit::Set(name, value) => response.insert_header(name, value)?,
            Edit::Append(name, value) => drop(response.append_header(name, value)?),
            Edit::Remove(name) => drop(response.remove_header(&name)),
        }
    }
    Ok(())
}

/// `http` or `https`, as the client sees it. A trusted proxy's `X-Forwarded-Proto` takes precedence.
fn scheme(session: &Session) -> &'static str {
    match session.req_header().headers.get(forwarded::PROTO).map(HeaderValue::as_bytes) {
        Some(b"https") => "https",
        Some(b"http") => "http",
        _ => forwarded::scheme(session),
    }
}

fn json(claims: &Claims) -> Bytes {
    serde_json::to_vec(claims.json()).unwrap_or_default().into()
}

/// A plugin's response, framed by this node.
fn local_reply(answer: Answer) -> Result<LocalReply> {
    let bodiless = matches!(answer.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let mut head = ResponseHeader::build(answer.status, Some(answer.headers.len() + 1))?;
    for (name, value) in &answer.headers {
        head.append_header(name, value)?;
    }
    if bodiless {
        return Ok(LocalReply { head, body: Bytes::new() });
    }
    // RFC 9110, section 15.3.6.
    let body = if answer.status == StatusCode::RESET_CONTENT { Bytes::new() } else { answer.body };
    head.insert_header(header::CONTENT_LENGTH, body.len())?;
    Ok(LocalReply { head, body })
}
