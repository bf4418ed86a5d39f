//! The access log: one line per selected request, with the configured level, fields and headers.

use std::time::Duration;

use http::{Version, header};
use piko_policy::Decision;
use piko_telemetry::access_line;
use piko_telemetry::access_log::{AccessLog, Field, ms};
use piko_telemetry::traces::Context;
use piko_wire::headers;
use pingora_http::RequestHeader;
use pingora_proxy::Session;

use crate::downstream::head::forwarded;
use crate::downstream::head::parse::{TcpEncoding, Upgrade};
use crate::downstream::raw::PublicEndpoint;
use crate::proxy::context::RequestContext;
use crate::route::Kind;

/// Logs one request. `status` is 0 if no response was sent; a client disconnect is then logged as 499, as in NGINX.
/// `failure` is the error code of a response that a node or agent generated.
pub(crate) fn log(
    log: &AccessLog,
    session: &Session,
    ctx: &RequestContext,
    status: u16,
    failure: Option<&str>,
    elapsed: Duration,
) {
    let request = session.req_header();
    let status = match ctx.failure {
        Some(failure) if status == 0 && failure.is_client_error() => failure.reply().status.as_u16(),
        _ => status,
    };
    // A request that `enforce: false` let through is logged like the failure that it would have been.
    let decision = ctx.current.policy.as_ref().and_then(|state| state.rule());
    let is_dry_run = matches!(decision, Some((_, Decision::NotEnforced)));
    // A request that an endpoint has failed is logged as a failure, even if another endpoint has served it.
    let reroutes = ctx.reroutes.as_deref().filter(|reroutes| reroutes.has_history());
    let has_failed = failure.is_some() || is_dry_run || reroutes.is_some();
    if !log.wants(status, has_failed, || Some(request.headers.get(headers::REQUEST_ID)?.as_bytes())) {
        return;
    }

    // Each value is computed only if its field is logged.
    let text = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
    let request_id = log.show(Field::RequestId, || text(headers::REQUEST_ID)).flatten();
    let trace_id = log.show(Field::TraceId, || Context::trace_id(&request.headers)).flatten();
    let method = log.show(Field::Method, || logged_method(request, ctx));
    let host = log.show(Field::Host, || ctx.logged_host(request)).flatten();
    let path = log.show(Field::Path, || request.uri.path());
    let attempts =
        log.show(Field::Tries, || Some(reroutes?.summary(ctx.current.endpoint.as_ref(), status))).flatten();
    let status = log.show(Field::Status, || status);

    let endpoint = log.show(Field::Endpoint, || ctx.current.endpoint.as_ref()).flatten();
    let destination = endpoint.and(ctx.head.destination.as_deref()).map(tracing::field::display);
    let upstream = ctx.current.upstreams.last.as_ref().map(|target| match target.kind() {
        Kind::Agent { agent_id, .. } => agent_id.as_str(),
        Kind::Node { id } => id.as_str(),
    });
    let upstream = log.show(Field::Upstream, || upstream).flatten();
    let agent = log
        .show(Field::Agent, || ctx.current.remote_agent.as_ref().and_then(|id| id.to_str().ok()))
        .flatten();
    let plugin = log.show(Field::Plugin, || ctx.current.plugin.as_deref()).flatten();
    let plugin_fields = log.show(Field::PluginFields, || plugin_fields(ctx)).flatten();
    let rule = log.show(Field::Rule, || decision.map(|(rule, _)| rule.as_str())).flatten();
    let enforced = if rule.is_some() && is_dry_run { Some(false) } else { None };
    let user = log.show(Field::User, || ctx.user()).flatten();
    let client = log.show(Field::Client, || ctx.client_info.client()).flatten();
    let error = log.show(Field::Error, || failure).flatten();
    let gone_s = log.show(Field::GoneS, || ctx.current.gone.map(|gone| gone.as_secs())).flatten();

    let tries = log.show(Field::Tries, || ctx.tries());
    let bytes_in = log.show(Field::BytesIn, || session.body_bytes_read());
    let bytes_out = log.show(Field::BytesOut, || session.body_bytes_sent());
    let duration_ms = log.show(Field::DurationMs, || ms(elapsed));
    let queue_ms = log.show(Field::QueueMs, || ms(ctx.queued));
    let first_byte_ms = log.show(Field::FirstByteMs, || ctx.current.first_byte.map(ms)).flatten();

    let scheme = log.show(Field::Scheme, || forwarded::scheme(session));
    let protocol = log.show(Field::Protocol, || protocol(request.version));
    let user_agent = log.show(Field::UserAgent, || text(header::USER_AGENT)).flatten();
    let response = session.as_ref().response_written();
    let request_headers = log.config.request_headers.show(&request.headers);
    let response_headers = response.and_then(|head| log.config.response_headers.show(&head.headers));

    access_line!(
        log.config.level.as_str(), target: "piko::access", method, host, path, status,
        endpoint = endpoint.map(tracing::field::display), destination, upstream, agent, plugin, plugin_fields, rule, enforced, user, client, request_id, trace_id, error, gone_s,
        tries, attempts, bytes_in, bytes_out, duration_ms, queue_ms, first_byte_ms, scheme, protocol, user_agent, request_headers,
        response_headers, "request"
    );
}

/// The request's method. A UDP flow is logged as `UDP`, and a connection that has sent no HTTP request as `TCP`.
fn logged_method<'a>(request: &'a RequestHeader, ctx: &RequestContext) -> &'a str {
    match ctx.head.upgrade {
        Some(Upgrade::Tcp(_, TcpEncoding::Datagrams)) => "UDP",
        Some(Upgrade::Tcp(..)) if request.extensions.get::<PublicEndpoint>().is_some() => "TCP",
        _ => request.method.as_str(),
    }
}

/// The fields that plugins have set, in logfmt.
fn plugin_fields(ctx: &RequestContext) -> Option<String> {
    let fields = ctx.current.plugins.as_ref()?.state()?.log_fields.iter().map(|(key, value)| {
        let is_plain = value.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '"' | '=' | '\\'));
        if is_plain { format!("{key}={value}") } else { format!("{key}={value:?}") }
    });
    Some(fields.collect::<Vec<_>>().join(" ")).filter(|fields| !fields.is_empty())
}

fn protocol(version: Version) -> &'static str {
    match version {
        Version::HTTP_2 => "HTTP/2",
        Version::HTTP_10 => "HTTP/1.0",
        _ => "HTTP/1.1",
    }
}
