//! The plugins' request hooks.

use http::header::AUTHORIZATION;
use piko_plugin_host::{BodyStream, Exchange, LocalResponse, Outcome, RequestHead, RequestHooks, Rewrite};
use piko_policy::head::set_target;
use piko_policy::{Failure, PolicyState, ResolvedEndpoint, Stop, authorize, depart};
use piko_wire::EndpointKey;
use piko_wire::framing::Framing;
use piko_wire::header_log::{HeaderLog, PasswordOwner};
use pingora_proxy::Session;
use smol_str::{SmolStr, ToSmolStr as _};

use super::client_body::ClientBody;
use super::error::failure;
use super::head::{anonymous_head, claims_json, into_response, scheme};
use crate::proxy::admitted::{Pending, Progress};
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;
use crate::proxy::reroutes::Reroutes;
use crate::proxy::reroutes::checkpoint::SavedRequest;
use crate::proxy::telemetry::trace;
use crate::proxy::views::BorrowedHeaders;
use crate::route::MAX_RETRY_BUFFER;
use crate::route::preference::ChosenAgent;

/// The largest declared length that fits the replay buffer.
const MAX_REPLAYED: u64 = MAX_RETRY_BUFFER as u64;

/// Runs the next plugins, up to a change that policies must check or to a checkpoint, and applies their verdict.
pub(in crate::proxy) async fn run(
    gateway: &Gateway,
    mut exchange: Exchange,
    session: &mut Session,
    ctx: &mut RequestContext,
    pending: &mut Pending,
) -> Result<Progress, Stop> {
    let progress = advance(gateway, &mut exchange, session, ctx, pending).await;
    if matches!(progress, Ok(Progress::Done)) {
        ctx.current.chosen_agent =
            exchange.upstream().map(|chosen| ChosenAgent::new(&chosen.id, chosen.is_strict));
    }

    let is_needed = matches!(progress, Ok(Progress::More)) || exchange.is_needed() || ctx.reroutes.is_some();
    ctx.current.plugins = is_needed.then(|| Box::new(exchange));
    progress
}

/// Does the work of [`run`], which keeps the plugins' state however this returns.
async fn advance(
    gateway: &Gateway,
    exchange: &mut Exchange,
    session: &mut Session,
    ctx: &mut RequestContext,
    pending: &mut Pending,
) -> Result<Progress, Stop> {
    let name = pending.destination.as_ref().map(|destination| destination.endpoint.to_smolstr());
    let may_withhold = enter_endpoint(exchange, name.as_ref(), ctx, pending)?.may_withhold();
    if may_withhold {
        let has_new_query = withhold(exchange, &mut ctx.current.edits, session, pending)?;
        if has_new_query {
            return Ok(Progress::More);
        }
    }

    if exchange.next_plugin().is_none() {
        // WSGI servers read no body without a length, so a small one is transformed before it is sent.
        if let Framing::Length(declared) = ctx.head.body
            && pending.body.as_ref().is_some_and(|body| body.is_transformed())
            && let Some(max) = exchange.buffer_limit(declared)
        {
            let prefetched =
                Box::pin(ClientBody::new(gateway, session, ctx, &mut pending.body).prefetch(max)).await;
            if let Err(failure) = prefetched {
                note_stop(exchange, name, ctx);
                return Err(failure.into());
            }
        }
        return Ok(Progress::Done);
    }

    if ctx.current.checkpoints.is_due(exchange) {
        let saved = save(session, ctx, pending);
        ctx.current.checkpoints.save_for_retries(exchange, &ctx.current.edits, saved);
    }
    // A transform consumes what it reads, so a body that fits the replay buffer is read before one can start.
    if ctx.reroutes.is_some()
        && matches!(ctx.head.body, Framing::Length(1..=MAX_REPLAYED))
        && exchange.may_transform()
    {
        Box::pin(ClientBody::new(gateway, session, ctx, &mut pending.body).prefetch(MAX_RETRY_BUFFER))
            .await?;
    }

    let (outcome, body_failure) = call(gateway, exchange, session, ctx, pending, name.clone()).await;
    trace::plugins(ctx);
    let stop = match outcome {
        Outcome::Next { endpoint, rewrite, .. } => {
            let is_changed = endpoint != name || rewrite.is_some();
            if let Some(chosen) = &endpoint
                && endpoint != name
            {
                follow_choice(gateway, chosen, name.as_deref(), exchange, ctx, pending)?;
            }
            if let Some(rewrite) = rewrite {
                apply_rewrite(gateway, *rewrite, exchange, session, ctx, pending)?;
            }

            // Another pass is skipped only if neither the policies nor the start of this function would have work.
            let is_done = !is_changed
                && !may_withhold
                && pending.body.is_none()
                && ctx.reroutes.is_none()
                && exchange.next_plugin().is_none();
            return Ok(if is_done { Progress::Done } else { Progress::More });
        }
        Outcome::Answer(response) => respond(response, session, ctx, pending),
        Outcome::Failed(error) => body_failure.unwrap_or_else(|| failure(error)).into(),
    };
    note_stop(exchange, name, ctx);
    Err(stop)
}

/// Tells the plugins that the request is at the endpoint `name`, which decides which of them have to run.
fn enter_endpoint<'a>(
    exchange: &'a mut Exchange,
    name: Option<&SmolStr>,
    ctx: &'a mut RequestContext,
    pending: &Pending,
) -> Result<RequestHooks<'a>, Failure> {
    let is_permitted = match is_permitted(ctx, pending) {
        Ok(is_permitted) => is_permitted,
        Err(failure) => {
            ctx.current.requested = name.cloned();
            return Err(failure);
        }
    };
    let via = ctx.current.policy.as_ref().map_or(&[][..], |state| state.via());
    let mut hooks = RequestHooks::new(exchange, &mut ctx.current.edits);
    hooks.enter(name, via, is_permitted);
    if let Some(state) = &ctx.current.policy {
        hooks.waive(name, via, |plugin, endpoint| state.offers_plugin(plugin, endpoint));
    }
    Ok(hooks)
}

/// Records which plugin has ended the request, and at which endpoint.
fn note_stop(exchange: &Exchange, endpoint: Option<SmolStr>, ctx: &mut RequestContext) {
    ctx.current.plugin = exchange.last().map(SmolStr::from);
    ctx.current.requested = endpoint;
}

/// Sends the request from the endpoint `from` to a router's choice, unless that would undo a retry or a fallback.
fn follow_choice(
    gateway: &Gateway,
    chosen: &str,
    from: Option<&str>,
    exchange: &mut Exchange,
    ctx: &mut RequestContext,
    pending: &mut Pending,
) -> Result<(), Failure> {
    let destination = find(gateway, chosen, ctx)?;
    let checkpoints = &ctx.current.checkpoints;
    if !checkpoints.may_reach(chosen) {
        return Err(Failure::NotPermitted);
    }
    if checkpoints.accepts_choice(exchange, from, chosen) {
        move_to(destination, exchange, ctx.current.policy.as_deref_mut(), &mut ctx.current.edits, pending);
    }
    Ok(())
}

/// Gives the request the destination that a plugin has chosen or named as a fallback.
pub(in crate::proxy) fn move_to(
    destination: ResolvedEndpoint,
    exchange: &mut Exchange,
    policy: Option<&mut PolicyState>,
    edits: &mut HeaderLog,
    pending: &mut Pending,
) {
    if let Some(from) = &pending.destination
        && depart(&pending.client.token, policy, from, &destination)
    {
        RequestHooks::new(exchange, edits).leave_credentials_behind(&destination.endpoint.to_smolstr());
    }
    pending.destination = Some(destination);
}

/// Whether the request may be served by the endpoint that it is at. If not, a router may still choose another.
///
/// # Errors
/// If that endpoint is another tenant's, whose plugins must not see the request.
fn is_permitted(ctx: &RequestContext, pending: &Pending) -> Result<bool, Failure> {
    let Some(destination) = &pending.destination else { return Ok(true) };
    let token = &pending.client.token;
    match &ctx.current.policy {
        Some(state) => Ok(state.is_permitted()),
        None if token.permits(destination) => Ok(true),
        None => token.check_tenant(destination).map(|()| false),
    }
}

/// Turns a plugin's response into the end of admission. A plugin may deny any request. It may serve one, as a cache
/// does, only for an endpoint that the token permits.
fn respond(response: LocalResponse, session: &Session, ctx: &mut RequestContext, pending: &Pending) -> Stop {
    ctx.current.endpoint = pending.destination.as_ref().map(|destination| destination.endpoint.clone());
    if response.status.as_u16() < 400
        && let Some(destination) = &pending.destination
        && let Err(failure) =
            authorize(&pending.client.token, ctx.current.policy.as_deref(), destination, session.req_header())
    {
        return failure.into();
    }
    Stop::Respond(Box::new(into_response(response)))
}

/// Saves the node's part of a new checkpoint.
fn save(session: &Session, ctx: &mut RequestContext, pending: &Pending) -> SavedRequest {
    let request = session.req_header();
    let reroutes = ctx.reroutes.get_or_insert_with(|| Box::new(Reroutes::new(&request.headers)));
    SavedRequest {
        request: request.clone(),
        head: ctx.head.clone(),
        client: pending.client.clone(),
        destination: pending.destination.clone(),
        policy: ctx.current.policy.clone(),
        body: reroutes.bodies.save(),
    }
}

/// Withholds what plugins add for other endpoints than the present one. Returns whether that changes the query.
pub(in crate::proxy) fn withhold(
    exchange: &mut Exchange,
    edits: &mut HeaderLog,
    session: &mut Session,
    pending: &Pending,
) -> Result<bool, Failure> {
    let mut hooks = RequestHooks::new(exchange, edits);
    if !hooks.may_withhold() {
        return Ok(false);
    }
    let Some(destination) = &pending.destination else { return Ok(false) };
    let head = session.req_header_mut();
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let withheld = hooks.withhold(&destination.endpoint.to_smolstr(), target);
    let Some(target) = withheld.map_err(|_| Failure::NotPermitted)? else { return Ok(false) };
    set_target(head, target.try_into().map_err(|_| Failure::BadRequest)?)?;
    Ok(true)
}

/// Runs the request hooks. Returns their outcome, and the node's failure if it could not read the body for them.
async fn call(
    gateway: &Gateway,
    exchange: &mut Exchange,
    session: &mut Session,
    ctx: &mut RequestContext,
    pending: &mut Pending,
    endpoint: Option<SmolStr>,
) -> (Outcome, Option<Failure>) {
    let identity = &pending.client.token.admitted;
    let scheme = scheme(session);
    // Do not return before the headers and the log are put back.
    let headers = BorrowedHeaders::take(session);
    let mut edits = std::mem::take(&mut ctx.current.edits);
    let head = RequestHead {
        claims: identity.claims.as_deref().map(claims_json),
        token: pending.client.bearer.as_deref().cloned(),
        tenant: identity.tenant.as_ref().map(|tenant| tenant.as_str().into()),
        ..anonymous_head(session, ctx, scheme, endpoint, headers.for_hooks(gateway))
    };
    let mut body = ClientBody::new(gateway, session, ctx, &mut pending.body);
    let outcome = RequestHooks::new(exchange, &mut edits).run(head, &mut body).await;
    let body_failure = body.failure;
    ctx.current.edits = edits;
    headers.put_back(session);
    (outcome, body_failure)
}

/// Applies a plugin's new method, target and body, and takes a checkpoint for its fallbacks.
fn apply_rewrite(
    gateway: &Gateway,
    rewrite: Rewrite,
    exchange: &Exchange,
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
    if let Some(body) = rewrite.body
        && ctx.head.upgrade.is_none()
    {
        ctx.head.body = Framing::Length(body.len() as u64);
        pending.body = Some(Box::new(BodyStream::complete(body)));
    }
    if let Some(fallbacks) = rewrite.fallbacks {
        // The first endpoint must not get a password that is for a fallback.
        if let Some(password) = session.req_header().headers.get(AUTHORIZATION) {
            let mut found = fallbacks.endpoints.iter().filter_map(|name| find(gateway, name, ctx).ok());
            if found.any(|fallback| gateway.snapshot.policies.expects_password(&fallback, password)) {
                ctx.current.edits.claim_password(PasswordOwner::Node);
            }
        }
        let saved = save(session, ctx, pending);
        ctx.current.checkpoints.save_for_fallbacks(fallbacks, exchange, &ctx.current.edits, saved);
    }
    Ok(())
}

/// Resolves an endpoint that a plugin has named.
pub(in crate::proxy) fn find(
    gateway: &Gateway,
    name: &str,
    ctx: &RequestContext,
) -> Result<ResolvedEndpoint, Failure> {
    let key: EndpointKey = name.parse().map_err(|_| Failure::InvalidEndpoint)?;
    let destination = ResolvedEndpoint::named(&*gateway.router, &key);
    check_name(&destination, ctx)?;
    Ok(destination)
}

/// Checks the endpoint of a request that plugins handle. They see only one name, so it must be neither a wildcard nor a
/// different name under a wildcard than the client's host has.
pub(in crate::proxy) fn check_name(
    destination: &ResolvedEndpoint,
    ctx: &RequestContext,
) -> Result<(), Failure> {
    if destination.endpoint.endpoint.is_wildcard() {
        return Err(Failure::InvalidEndpoint);
    }
    if !destination.fits_host(ctx.head.host().unwrap_or_default()) {
        return Err(Failure::NotPermitted);
    }
    Ok(())
}
