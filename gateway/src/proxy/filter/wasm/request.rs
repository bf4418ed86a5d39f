//! The plugins' request hooks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response};
use piko_auth::Claims;
use piko_plugin_host::{Answer, BodyError, Exchange, Outcome, Protocol, ReadBody, RequestHead, Rewrite};
use piko_wire::EndpointKey;
use piko_wire::framing::Framing;
use pingora_error::{Error, Result};
use pingora_proxy::Session;
use smol_str::{SmolStr, ToSmolStr as _};

use crate::config::HttpConfig;
use crate::downstream::client::Client;
use crate::downstream::exchange;
use crate::downstream::head::{edit_headers, forwarded, set_target};
use crate::error::Failure;
use crate::proxy::body_buffer::BodyBuffer;
use crate::proxy::context::{Fallbacks, RequestContext};
use crate::proxy::filter::Flow;
use crate::proxy::local_reply::LocalReply;
use crate::proxy::trace;
use crate::route::{Destination, RequestedName, Router};

pub(super) struct RequestHooks {
    router: Arc<Router>,
    keep_alive: bool,
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
}

/// The client's body, read only if a plugin asks for it.
struct ClientBody<'a> {
    hooks: &'a RequestHooks,
    session: &'a Session,
    ctx: &'a mut RequestContext,
    error: Option<Box<Error>>,
}

impl RequestHooks {
    pub(super) fn new(http: &HttpConfig, router: Arc<Router>) -> RequestHooks {
        RequestHooks {
            router,
            keep_alive: http.idle_timeout.limit().is_some(),
            read_timeout: http.read_timeout.limit(),
            write_timeout: http.write_timeout.limit(),
        }
    }

    pub(super) async fn run(
        &self,
        mut exchange: Exchange,
        session: &mut Session,
        ctx: &mut RequestContext,
    ) -> Result<Flow> {
        let requested = ctx.destination.take();
        let name = requested.as_ref().map(|destination| destination.endpoint.to_smolstr());
        let (mut outcome, body_error) = self.call(&mut exchange, session, ctx, name.clone()).await;
        trace::plugins(ctx);
        if !matches!(outcome, Outcome::Next { .. }) {
            ctx.plugin = exchange.last().map(SmolStr::from);
        }
        let mut is_changed = false;
        if let Outcome::Next { endpoint, rewrite, .. } = &mut outcome {
            is_changed = *endpoint != name || rewrite.is_some();
            if let Some(fallbacks) = rewrite.as_mut().and_then(|rewrite| rewrite.fallbacks.as_mut()) {
                // No request hook runs when a request falls back.
                fallbacks.endpoints.retain(|name| !exchange.skips_guard_of(name));
            }
        }
        // A changed request may match a route, whose target may have further plugins.
        ctx.plugins = (is_changed || exchange.is_needed()).then(|| Box::new(exchange));
        let (endpoint, rewrite) = match outcome {
            Outcome::Next { endpoint, rewrite, .. } => (endpoint, rewrite),
            Outcome::Answer(response) => {
                ctx.endpoint = requested.map(|destination| destination.endpoint);
                return Ok(Flow::Respond(Box::new(local_reply(response)?)));
            }
            Outcome::Failed(error) => {
                return Err(body_error.unwrap_or_else(|| Failure::from(error).into_error()));
            }
        };
        let destination =
            match requested.filter(|old| endpoint == name && !old.endpoint.endpoint.is_wildcard()) {
                Some(unchanged) => fit_host(unchanged, ctx),
                None => self.resolve(endpoint.as_deref(), ctx),
            };
        ctx.destination = Some(destination.map_err(Failure::into_error)?);
        if let Some(rewrite) = rewrite {
            self.apply(*rewrite, session, ctx).map_err(Failure::into_error)?;
        }
        Ok(Flow::Continue)
    }

    /// Runs the hooks and applies their header edits. Also returns the error from reading the body, if any.
    async fn call(
        &self,
        exchange: &mut Exchange,
        session: &mut Session,
        ctx: &mut RequestContext,
        endpoint: Option<SmolStr>,
    ) -> (Outcome, Option<Box<Error>>) {
        let (identity, scheme) = (ctx.identity.as_ref(), SmolStr::new_static(scheme(session)));
        // The session has no headers while the plugins borrow them. Do not return before they are put back.
        let borrowed = Arc::new(edit_headers(session.req_header_mut(), std::mem::take));
        let head = RequestHead {
            method: session.req_header().method.clone(),
            target: String::from_utf8_lossy(session.req_header().raw_path()).into(),
            authority: ctx.head.host().unwrap_or_default().into(),
            scheme,
            client: ctx.client_info.address(),
            connection: (ctx.head.protocol() == piko_wire::Protocol::Tcp).then_some(Protocol::Tcp),
            tls: exchange::tls_of(session.req_header()).cloned(),
            claims: identity.and_then(|identity| identity.claims.as_deref()).map(json),
            tenant: identity
                .and_then(|identity| identity.tenant.as_ref())
                .map(|tenant| tenant.as_str().into()),
            endpoint,
            via: ctx.state.as_ref().map(|state| state.via.clone()).unwrap_or_default(),
            headers: borrowed.clone(),
            state: None,
        };
        let mut body = ClientBody { hooks: self, session, ctx, error: None };
        let mut outcome = exchange.on_request(head, &mut body).await;
        let body_error = body.error;
        edit_headers(session.req_header_mut(), |headers| {
            // Copies only if a later hook or a failed call still holds them.
            *headers = Arc::unwrap_or_clone(borrowed);
            if let Outcome::Next { edits, .. } = &mut outcome {
                edits.drain(..).for_each(|edit| edit.apply(headers));
            }
        });
        (outcome, body_error)
    }

    fn apply(
        &self,
        rewrite: Rewrite,
        session: &mut Session,
        ctx: &mut RequestContext,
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
            ctx.request_body = Some(Box::new(BodyBuffer::complete(&body)));
        }
        if let Some(fallbacks) = rewrite.fallbacks {
            let destinations = fallbacks.endpoints.iter().map(|name| self.resolve(Some(name), ctx));
            let destinations = destinations.collect::<Result<_, _>>()?;
            ctx.fallbacks = Some(Box::new(Fallbacks { destinations, any_method: fallbacks.any_method }));
        }
        Ok(())
    }

    fn resolve(&self, name: Option<&str>, ctx: &RequestContext) -> Result<Destination, Failure> {
        let key = name.ok_or(Failure::MissingEndpoint)?.parse().map_err(|_| Failure::InvalidEndpoint);
        let EndpointKey { tenant, endpoint } = key?;
        if endpoint.is_wildcard() {
            return Err(Failure::InvalidEndpoint);
        }
        fit_host(self.router.resolve(&tenant, &RequestedName::Exact(endpoint))?, ctx)
    }
}

/// A plugin may have named a different part of a wildcard than the client's host does.
fn fit_host(destination: Destination, ctx: &RequestContext) -> Result<Destination, Failure> {
    let fits = destination.fits_host(ctx.head.host().unwrap_or_default());
    fits.then_some(destination).ok_or(Failure::NotPermitted)
}

impl ReadBody for ClientBody<'_> {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        match self.ctx.head.body {
            Framing::Absent | Framing::Length(0) => return Ok(Bytes::new()),
            // Before the client uploads anything.
            Framing::Length(length) if length > max as u64 => return Err(BodyError::TooLarge),
            Framing::Length(_) | Framing::Open => {}
        }
        let buffered = self.buffer(max).await.map_err(|error| {
            self.error = Some(error);
            BodyError::Unreadable
        });
        buffered?.ok_or(BodyError::TooLarge)
    }
}

impl ClientBody<'_> {
    async fn buffer(&mut self, max: usize) -> Result<Option<Bytes>> {
        let client = Client::of(&self.session.downstream_session)?;
        if std::mem::take(&mut self.ctx.expects_continue) {
            client.send_continue(self.hooks.keep_alive, self.hooks.write_timeout).await?;
        }
        let buffer = self.ctx.request_body.get_or_insert_default();
        buffer.fill_from_client(&client, max, self.hooks.read_timeout).await
    }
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

fn local_reply(Answer { status, headers, body }: Answer) -> Result<LocalReply> {
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    LocalReply::framed(response)
}
