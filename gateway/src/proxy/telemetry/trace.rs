//! Request tracing: one span per request, with events for its waits, and a child span per attempt.

use std::time::Duration;

use http::{StatusCode, Version, header};
use piko_telemetry::traces::{Context, Recording, TRACEPARENT, Traces};
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use crate::downstream::head::forwarded;
use crate::proxy::context::RequestContext;
use crate::route::{Kind, Target};

/// Starts the request's span if it is sampled, and sets `traceparent` for every later hop.
pub(crate) fn start(traces: &Traces, session: &mut Session, ctx: &mut RequestContext) -> Result<()> {
    if !traces.is_on() {
        return Ok(());
    }
    let head = session.req_header_mut();
    let Some(span) = traces.begin(Context::of(&head.headers), || head.method.as_str().into()) else {
        return Ok(());
    };
    let traceparent = span.traceparent();
    ctx.trace = Some(Box::new(span));
    head.insert_header(TRACEPARENT, traceparent)
}

/// Starts the child span for an attempt at `target`, if the request is traced.
pub(crate) fn attempt(ctx: &RequestContext, target: &Target) -> Option<Recording> {
    let mut attempt = ctx.trace.as_ref()?.ask("tunnel");
    let (kind, id) = match target.kind() {
        Kind::Agent { agent_id, .. } => ("agent", agent_id.as_str()),
        Kind::Node { id } => ("node", id.as_str()),
    };
    attempt.set("piko.upstream.kind", Some(kind));
    attempt.set("piko.upstream.id", Some(id));
    attempt.set("http.request.resend_count", (ctx.tries() > 1).then(|| ctx.tries() - 1));
    Some(attempt)
}

/// Records that the plugins have run.
pub(crate) fn plugins(ctx: &mut RequestContext) {
    if let Some(trace) = &mut ctx.trace {
        trace.event("plugins", ctx.started.elapsed(), Vec::new());
    }
}

/// Ends the request's span with the same data as the access log. `status` is 0 if no response was sent.
pub(crate) fn finish(
    session: &Session,
    ctx: &mut RequestContext,
    status: u16,
    failure: Option<&'static str>,
) {
    let Some(mut trace) = ctx.trace.take() else { return };
    let head = session.req_header();
    let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    trace.set("http.request.method", Some(head.method.as_str()));
    trace.set("url.path", Some(head.uri.path()));
    trace.set("url.scheme", Some(forwarded::scheme(session)));
    if let Some(authority) = ctx.logged_host(head) {
        trace.set_address(["server.address", "server.port"], authority);
    }
    trace.set("user_agent.original", text(header::USER_AGENT));
    if let Some(client) = ctx.client_info.client() {
        trace.set_address(["client.address", "client.port"], &client);
    }
    trace.set("network.protocol.version", Some(version(head.version)));
    trace.set("http.response.status_code", (status != 0).then_some(status));
    trace.set("http.request.body.size", Some(session.body_bytes_read()));
    trace.set("http.response.body.size", Some(session.body_bytes_sent()));
    trace.set("piko.endpoint", ctx.current.endpoint.as_ref().map(EndpointKey::to_smolstr));

    if ctx.queued > Duration::ZERO {
        let waited = i64::try_from(ctx.queued.as_micros()).unwrap_or(i64::MAX);
        let attributes = vec![("piko.queued_us", piko_telemetry::traces::Value::Number(waited))];
        trace.event("upstream chosen", ctx.queued, attributes);
    }
    if let Some(first_byte) = ctx.current.first_byte {
        trace.event("answer began", first_byte, Vec::new());
    }

    // In OpenTelemetry, client errors do not fail a server span.
    if let Some(code) = failure
        && (status == 0 || status >= StatusCode::INTERNAL_SERVER_ERROR.as_u16())
    {
        trace.fail(code);
    }
}

fn version(version: Version) -> &'static str {
    match version {
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    }
}
