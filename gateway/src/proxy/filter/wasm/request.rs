//! The plugins' request hooks.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, TE};
use http::{HeaderValue, Response};
use piko_auth::Claims;
use piko_plugin_host::{
    Answer, BodyError, BodyStream, Exchange, Outcome, PluginError, ReadBody, RequestHead, Rewrite,
};
use piko_policy::head::{edit_headers, set_target};
use piko_policy::{Failure, ResolvedEndpoint, Stop};
use piko_wire::framing::Framing;
use piko_wire::{EndpointKey, grpc};
use pingora_error::Result;
use pingora_proxy::Session;
use smol_str::{SmolStr, ToSmolStr as _};

use super::error::failure;
use super::head::{anonymous_head, scheme};
use crate::downstream::client::Client;
use crate::proxy::admitted::{Fallbacks, Pending};
use crate::proxy::body_buffer::fill_request;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;
use crate::proxy::trace;

/// The client's body, read only if a plugin asks for it.
struct ClientBody<'a> {
    gateway: &'a Gateway,
    session: &'a Session,
    ctx: &'a mut RequestContext,
    buffer: &'a mut Option<Box<BodyStream>>,
    failure: Option<Failure>,
}

/// Runs the hooks and applies their verdict. Returns whether they have changed the endpoint, the request line, the body
/// or the fallbacks.
pub(crate) async fn run(
    gateway: &Gateway,
    mut exchange: Exchange,
    session: &mut Session,
    ctx: &mut RequestContext,
    pending: &mut Pending,
) -> Result<bool, Stop> {
    let requested = pending.destination.take();
    let name = requested.as_ref().map(|destination| destination.endpoint.to_smolstr());
    let (mut outcome, body_failure) = call(gateway, &mut exchange, session, ctx, pending, name.clone()).await;
    trace::plugins(ctx);
    if !matches!(outcome, Outcome::Next { .. }) {
        (ctx.plugin, ctx.requested) = (exchange.last().map(SmolStr::from), name.clone());
    }
    let mut is_changed = false;
    if let Outcome::Next { endpoint, rewrite, .. } = &mut outcome {
        is_changed = *endpoint != name || rewrite.is_some();
        if let Some(fallbacks) = rewrite.as_mut().and_then(|rewrite| rewrite.fallbacks.as_mut()) {
            // No request hook runs when a request falls back.
            fallbacks.endpoints.retain(|name| !exchange.skips_guard_of(name));
        }
    }
    // An empty body that was only read must not gain a length.
    pending.body.take_if(|body| matches!(ctx.head.body, Framing::Absent) && !body.is_transformed());
    // A changed request may match a route, whose target may have further plugins.
    ctx.plugins = (is_changed || exchange.is_needed()).then(|| Box::new(exchange));
    let (endpoint, rewrite) = match outcome {
        Outcome::Next { endpoint, rewrite, .. } => (endpoint, rewrite),
        Outcome::Answer(Answer { status, headers, body }) => {
            ctx.endpoint = requested.map(|destination| destination.endpoint);
            let mut response = Response::new(body);
            (*response.status_mut(), *response.headers_mut()) = (status, headers);
            return Err(Stop::Respond(Box::new(response)));
        }
        Outcome::Failed(error) => return Err(body_failure.unwrap_or_else(|| failure(error)).into()),
    };
    pending.destination =
        Some(match requested.filter(|old| endpoint == name && !old.endpoint.endpoint.is_wildcard()) {
            Some(unchanged) => fit_host(unchanged, ctx)?,
            None => find(gateway, endpoint.as_deref(), ctx)?,
        });
    if let Some(rewrite) = rewrite {
        apply(gateway, *rewrite, session, ctx, pending)?;
    }
    Ok(is_changed || pending.body.is_some())
}

/// Runs the hooks and applies their header edits. Also returns the failure from reading the body, if any.
async fn call(
    gateway: &Gateway,
    exchange: &mut Exchange,
    session: &mut Session,
    ctx: &mut RequestContext,
    pending: &mut Pending,
    endpoint: Option<SmolStr>,
) -> (Outcome, Option<Failure>) {
    let (identity, scheme) = (&pending.token.admitted, scheme(session));
    // The session has no headers while the plugins borrow them. Do not return before they are put back.
    let borrowed = Arc::new(edit_headers(session.req_header_mut(), std::mem::take));
    let head = RequestHead {
        claims: identity.claims.as_deref().map(json),
        tenant: identity.tenant.as_ref().map(|tenant| tenant.as_str().into()),
        ..anonymous_head(session, ctx, scheme, endpoint, borrowed.clone())
    };
    let mut body = ClientBody { gateway, session, ctx, buffer: &mut pending.body, failure: None };
    let mut outcome = exchange.on_request(head, &mut body).await;
    // WSGI servers read no body without a length, so a small one is transformed before it is sent.
    if let (Outcome::Next { .. }, Framing::Length(declared)) = (&outcome, body.ctx.head.body)
        && body.buffer.as_ref().is_some_and(|body| body.is_transformed())
        && let Some(max) = exchange.buffer_limit(declared)
        && Box::pin(body.fill(max)).await.is_err()
    {
        outcome = Outcome::Failed(PluginError::BodyUnreadable);
    }
    let body_failure = body.failure;
    edit_headers(session.req_header_mut(), |headers| {
        // Copies only if a later hook or a failed call still holds them.
        *headers = Arc::unwrap_or_clone(borrowed);
        if let Outcome::Next { edits, .. } = &mut outcome
            && !edits.is_empty()
        {
            if edits.iter().any(|edit| edit.name() == ACCEPT_ENCODING) {
                let sent =
                    headers.get_all(ACCEPT_ENCODING).iter().map(|value| (ACCEPT_ENCODING, value.clone()));
                ctx.accept_encoding.get_or_insert_with(|| Box::new(sent.collect()));
            }
            edits.drain(..).for_each(|edit| edit.apply(headers));
            // A plugin may have made this a gRPC call, but cannot set a hop-by-hop header.
            if grpc::content_type(headers).is_some() {
                headers.insert(TE, HeaderValue::from_static("trailers"));
            }
        }
    });
    (outcome, body_failure)
}

fn apply(
    gateway: &Gateway,
    rewrite: Rewrite,
    session: &mut Session,
    ctx: &mut RequestContext,
    pending: &mut Pending,
) -> Result<(), Failure> {
    if let Some(method) = rewrite.method {
        session.req_header_mut().set_method(method);
    }
    if let Some(target) = rewrite.target {
        set_target(session.req_header_mut(), target)?;
    }
    // WebSockets and TCP connections cannot have a body.
    if let Some(body) = rewrite.body.filter(|_| ctx.head.upgrade.is_none()) {
        ctx.head.body = Framing::Length(body.len() as u64);
        pending.body = Some(Box::new(BodyStream::complete(body)));
    }
    if let Some(fallbacks) = rewrite.fallbacks {
        let destinations = fallbacks.endpoints.iter().map(|name| find(gateway, Some(name), ctx));
        let destinations = destinations.collect::<Result<_, _>>()?;
        pending.fallbacks = Fallbacks { destinations, any_method: fallbacks.any_method };
    }
    Ok(())
}

/// The destination of an endpoint that a plugin names.
fn find(gateway: &Gateway, name: Option<&str>, ctx: &RequestContext) -> Result<ResolvedEndpoint, Failure> {
    let key = name.ok_or(Failure::MissingEndpoint)?.parse::<EndpointKey>().ok();
    let key = key.filter(|key| !key.endpoint.is_wildcard()).ok_or(Failure::InvalidEndpoint)?;
    fit_host(ResolvedEndpoint::named(&*gateway.router, &key), ctx)
}

/// A plugin may have named a different part of a wildcard than the client's host does.
fn fit_host(destination: ResolvedEndpoint, ctx: &RequestContext) -> Result<ResolvedEndpoint, Failure> {
    let fits = destination.fits_host(ctx.head.host().unwrap_or_default());
    fits.then_some(destination).ok_or(Failure::NotPermitted)
}

impl ReadBody for ClientBody<'_> {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        // Before the client uploads anything.
        if let Framing::Length(declared) = self.ctx.head.body
            && self.body().length(Some(declared)).is_some_and(|length| length > max as u64)
        {
            return Err(BodyError::TooLarge);
        }
        self.fill(max).await?;
        self.body().read(max).await
    }

    async fn fill(&mut self, max: usize) -> Result<(), BodyError> {
        self.fill_from_client(max).await.map_err(|error| {
            self.failure = Some(Failure::of(&error));
            BodyError::Unreadable
        })
    }

    fn stream(&mut self) -> Option<&mut BodyStream> {
        Some(self.body())
    }
}

impl ClientBody<'_> {
    fn body(&mut self) -> &mut BodyStream {
        let is_empty = matches!(self.ctx.head.body, Framing::Absent | Framing::Length(0));
        self.buffer.get_or_insert_with(|| {
            Box::new(if is_empty { BodyStream::complete(Bytes::new()) } else { BodyStream::default() })
        })
    }

    async fn fill_from_client(&mut self, max: usize) -> Result<()> {
        if self.body().is_complete() {
            return Ok(());
        }
        let (client, timeouts) = (Client::of(&self.session.downstream_session)?, self.gateway.timeouts);
        if std::mem::take(&mut self.ctx.expects_continue) {
            client.send_continue(self.gateway.keep_alive, timeouts.write).await?;
        }
        let limit = self.ctx.policy.as_ref().and_then(|state| state.max_length());
        fill_request(self.body(), &client, (max, limit), timeouts.request_body).await
    }
}

fn json(claims: &Claims) -> Bytes {
    serde_json::to_vec(claims.json()).unwrap_or_default().into()
}
