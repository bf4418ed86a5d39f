//! The waits of a client request for a permit and for an upstream, with their timing and metrics. Both end
//! when the client disconnects.

use piko_policy::Failure;
use piko_tunnel::boxed::boxed;
use piko_wire::RouteId;
use std::pin::pin;
use std::time::Instant;

use crate::downstream::client::Client;
use crate::proxy::admitted::Admitted;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;
use crate::route::{Criteria, InFlight, Kind};

/// Holds a request until the concurrency limits have room for it, or sheds it.
pub(super) async fn acquire_permit(
    gateway: &Gateway,
    ctx: &mut RequestContext,
    client: &Client,
    admitted: &Admitted,
) -> Result<(), Failure> {
    let limiter = &gateway.snapshot.limiter;
    let listener = &admitted.route.endpoint;
    let tenant = gateway.router.tenancy.share_of(&listener.tenant);
    // A permit is usually free, and then the clock need not be read.
    ctx.current.permit = limiter.try_acquire(listener, admitted.in_flight, tenant);
    if ctx.current.permit.is_none() {
        let start = Instant::now();
        let permit = client
            .unless_disconnected(Box::pin(limiter.acquire(listener, admitted.in_flight, tenant)).as_mut())
            .await;
        ctx.queued += start.elapsed();
        ctx.current.permit = Some(permit??);
    }
    Ok(())
}

/// Selects an upstream that has not failed this request, waiting briefly for one that is reconnecting.
pub(super) async fn select_upstream(
    gateway: &Gateway,
    ctx: &mut RequestContext,
    client: &Client,
    route: &RouteId,
) -> Result<InFlight, Failure> {
    let start = Instant::now();
    if let Some(previous) = ctx.attempt_started {
        ctx.retried += start - previous;
    }
    if let Some(preference) = &mut ctx.current.upstreams.preference
        && let Some(claim) = &mut preference.claim
        && gateway.router.needs_preparation(route, claim)
    {
        boxed(|| gateway.router.prepare_claim(route, claim)).await;
    }

    let criteria = Criteria {
        excluded: &ctx.current.upstreams.excluded,
        repeatable: ctx.repeatable,
        key: ctx.hash_key(),
        preference: ctx.current.upstreams.preference.as_deref(),
        generation: ctx.generation,
    };
    let selected = client.unless_disconnected(pin!(gateway.router.select(route, criteria))).await;
    let now = Instant::now();
    ctx.attempt_started = Some(now);
    ctx.queued += now - start;

    let Some(upstream) = selected? else { return Err(explain_no_upstream(gateway, ctx, route)) };
    record_selection(gateway, ctx, route, &upstream);
    Ok(upstream)
}

/// Returns the failure for a request that has found no upstream, and notes for how long the endpoint has had none.
fn explain_no_upstream(gateway: &Gateway, ctx: &mut RequestContext, route: &RouteId) -> Failure {
    if gateway.router.owners.has_changed(&route.endpoint, ctx.generation) {
        let is_closed = gateway.router.owners.is_closed(&route.endpoint);
        return if is_closed { Failure::PolicyUnavailable } else { Failure::NoUpstream };
    }
    if let Some(chosen) = ctx.current.chosen_agent
        && chosen.is_strict
        && !gateway.router.has_agent(route, ctx.current.upstreams.claim(), chosen)
    {
        if let Err(failure) = gateway.router.check_protocol(route) {
            return failure;
        }
        return if gateway.is_draining() { Failure::Draining } else { Failure::NoUpstream };
    }

    let (failure, gone) = gateway.router.no_upstream_reason(route, &ctx.current.upstreams);
    ctx.current.gone = gone;
    // Only a listener's exact name gets metrics. Below a lost wildcard, the client could choose any name.
    if gone.is_some() && gateway.router.has_served(&route.endpoint) {
        ctx.current.endpoint_metrics.get_or_insert_with(|| gateway.metrics.endpoints.enter(&route.endpoint));
    }
    // A draining node has sent its agents to other nodes.
    let moved = matches!(failure, Failure::NoUpstream | Failure::NodeUnreachable) && gateway.is_draining();
    if moved { Failure::Draining } else { failure }
}

/// Counts the selected upstream in the metrics, and remembers its agent for later attempts.
fn record_selection(gateway: &Gateway, ctx: &mut RequestContext, route: &RouteId, upstream: &InFlight) {
    ctx.current.endpoint_metrics.get_or_insert_with(|| gateway.metrics.endpoints.enter(&route.endpoint));
    if let Some(reroutes) = &mut ctx.reroutes
        && let Some(key) = gateway.router.agent_of(route, upstream)
    {
        reroutes.note_agent(&route.endpoint, key);
    }

    let metrics = &gateway.metrics.proxy;
    if ctx.current.upstreams.count > 0 {
        metrics.retries.inc();
    }
    match upstream.target().kind() {
        Kind::Agent { .. } => metrics.upstream_requests.inc(),
        Kind::Node { id } => metrics.remote_requests.with_label_values(&[id.as_str()]).inc(),
    }
    if upstream.through().is_some() {
        metrics.detours.inc();
    }
}
