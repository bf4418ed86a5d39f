//! Proxying of one HTTP request from the node to the service.
//!
//! Start with [`serve`]. It applies the listener's rules, and hands the request to the relay of `piko_service`, which
//! sees the listener through `context.rs`, or to a service in this process (`direct.rs`). `access_log.rs` and
//! `trace.rs` record the outcome.

mod access_log;
mod context;
mod direct;
mod trace;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{HeaderMap, Request, StatusCode, header};
use piko_service::client::error::{AgentFailure, NoResponse, ReplyHeaders, reply_with};
use piko_service::client::pool::Pool;
use piko_service::client::request::{ServiceRequest, StreamState};
use piko_service::relay::exchange::ResponseSummary;
use piko_service::relay::{plain, upgrade};
use piko_tunnel::boxed::boxed;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{grpc, headers};

use crate::local::handler::Handler;
use crate::recording::capture::RecordedRequest;
use crate::service::basic_auth;
use crate::service::path_backend::ACCESS_DENIED;
use crate::service::routes::ServiceRoute;
use crate::service::{Service, Target};
use access_log::Line;
use context::ListenerContext;
use trace::Spans;

/// The status in logs and metrics for a client that disconnected before the response, as in NGINX.
pub(crate) const CLIENT_GONE: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => StatusCode::BAD_REQUEST,
};

/// The development server of Next.js ends a WebSocket handshake from an origin that it does not know without a response.
const FOREIGN_ORIGIN_HINT: &str = "a development server may refuse a WebSocket from the public host name; start the agent \
                                   with --host-header service, or set the listener's host_header to service";

/// Where a request goes.
#[derive(Clone, Copy)]
pub(crate) enum Backend<'a> {
    Pool(&'a Pool),
    Handler(&'a Handler),
    /// The request goes nowhere, because the listener does not have the port that it names.
    Refused(AgentFailure),
}

/// Aborts an upgrade once a reload has taken its address away, and the grace period has passed.
async fn until_expired(
    service: &Service,
    addr: &str,
    upgraded: impl Future<Output = Result<ResponseSummary, NoResponse>>,
) -> Result<ResponseSummary, NoResponse> {
    let named = addr.parse().ok();
    let expired = service.drain.expired(|scope| {
        scope.has_addr(addr)
            || scope.has_destination(|list| named.as_ref().is_some_and(|named| list.matches(named)))
    });
    tokio::select! {
        biased;
        served = upgraded => served,
        () = expired => Ok(StatusCode::SWITCHING_PROTOCOLS.into()),
    }
}

/// Serves one stream. The request to the service is canceled if the client disconnects or the tunnel closes.
///
/// This future exists once per request and has a size budget (`MAX_FUTURE` in `tunnel/accept.rs`), so its rare branches
/// are boxed.
pub(crate) async fn serve(
    request: Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    backend: Backend<'_>,
    traced_by_nodes: bool,
) {
    let line = Line::begin(service, &request);
    let counted = service.count(request.method());
    let (mut parts, stream) = request.into_parts();
    let mut spans = Spans::begin(service, &mut parts, traced_by_nodes);
    let method = parts.method.clone();
    let grpc = grpc::content_type(&parts.headers).cloned();
    let request_id = parts.headers.get(headers::REQUEST_ID).cloned();

    // Check the listener's password, and parse the request.
    let mut unauthorized = !service.authorize(&mut parts.headers);
    // The head is boxed, or every future on the way to the service would store and copy it.
    let mut head =
        ServiceRequest::parse(parts, StreamState::of(&stream)).map(Box::new).map_err(AgentFailure::from);

    // If a path rule matches, its backend takes the listener's place, and may have guards of its own.
    let selected = head.as_ref().map_or(Ok(None), |head| service.backend(head));
    let listener = service;
    let mut service = service;
    let mut ruled_pool = None;
    let mut is_denied = false;
    if let Ok(Some(ruled)) = selected
        && let Ok(head) = &mut head
    {
        service = &ruled.service;
        ruled_pool = ruled.service.target.pool(head);
        is_denied = !ruled.allows(&head.headers);
        unauthorized |= !service.authorize(&mut head.headers);
    }
    let backend = ruled_pool.as_deref().map_or(backend, Backend::Pool);

    let recording = match (&service.inspect, &head) {
        (Some(ring), Ok(head)) => RecordedRequest::of(ring, service.endpoint.as_str(), head),
        _ => None,
    };
    let windows = stream.windows().clone();
    let ctx = |response_rewriter| ListenerContext {
        service,
        response_rewriter,
        recording: recording.as_ref(),
        windows,
    };

    // Choose the route, and rewrite the request for its service.
    let mut route = None;
    let head = head.and_then(|mut head| {
        // A request that the host and path rules have rejected gets no route.
        selected?;
        route = service.route(&head)?;
        let pool = if let Backend::Pool(pool) = backend { Some(pool) } else { None };
        let response_rewriter = service.rewrite(&mut head, route, pool)?;
        Ok((response_rewriter, head))
    });
    let (backend, addr) = destination(service, backend, route);
    if let Some(recording) = &recording
        && (unauthorized || is_denied || head.is_err())
        && !stream.is_end_stream()
    {
        recording.body_unread();
    }
    let is_from_foreign_page = head.as_ref().is_ok_and(|(_, head)| {
        head.upgrade.is_some() && head.headers.contains_key(header::ORIGIN) && service.keeps_host()
    });

    // Relay the request, unless a guard has rejected it.
    let served = match head {
        _ if is_denied => {
            let reply_headers =
                ReplyHeaders { grpc_content_type: grpc.as_ref(), request_id: request_id.as_ref() };
            Ok(reply_with(&mut respond, &method, reply_headers, ACCESS_DENIED).into())
        }
        _ if unauthorized => Ok(basic_auth::challenge(&mut respond, &method, request_id.as_ref()).into()),
        Err(failure) => Err(failure.into()),
        Ok((response_rewriter, head)) => {
            let respond = &mut respond;
            let ctx = ctx(response_rewriter);
            match (backend, head.upgrade.is_some()) {
                (Backend::Refused(failure), _) => Err(failure.into()),
                (Backend::Pool(pool), false) => plain::serve(head, stream, respond, ctx, pool).await,
                (Backend::Pool(pool), true) => {
                    let addr = if ruled_pool.is_some() { service.addr.as_str() } else { addr };
                    Box::pin(until_expired(listener, addr, upgrade::serve(head, stream, respond, ctx, pool)))
                        .await
                }
                (Backend::Handler(handler), false) => {
                    direct::serve(head, stream, respond, ctx, handler).await
                }
                (Backend::Handler(handler), true) => {
                    let pool = Box::new(handler.over_http1(&head.headers));
                    boxed(|| upgrade::serve(head, stream, respond, ctx, &pool)).await
                }
            }
        }
    };

    // Respond in the service's place if it has failed.
    let (summary, failed): (ResponseSummary, _) = match served {
        Ok(summary) => {
            let failed = summary.truncated;
            if let Some(failure) = failed {
                service.log_failure(failure, addr);
            }
            (summary, failed)
        }
        Err(NoResponse::Failed(failure)) => {
            let failure = match backend {
                Backend::Pool(pool) if pool.is_going_away(failure) => {
                    return respond.send_reset(Reason::REFUSED_STREAM);
                }
                Backend::Pool(pool) => Box::pin(pool.diagnose(failure)).await,
                Backend::Handler(_) | Backend::Refused(_) => failure,
            };
            let mut row = failure.row();
            if is_from_foreign_page && matches!(failure, AgentFailure::BadResponse | AgentFailure::Closed) {
                row.hint = FOREIGN_ORIGIN_HINT;
            }
            service.failure_log.log(row, &service.endpoint, addr);
            if let Some(recording) = &recording {
                recording.set_hint(row.hint);
                Box::pin(recording.record_unread()).await;
            }
            let reply_headers =
                ReplyHeaders { grpc_content_type: grpc.as_ref(), request_id: request_id.as_ref() };
            (reply_with(&mut respond, &method, reply_headers, row).into(), Some(failure))
        }
        Err(NoResponse::ClientGone) => (CLIENT_GONE.into(), None),
    };

    let status = summary.status;
    if let Some(recording) = recording {
        record_outcome(&recording, status, failed);
    }
    counted.done(status);
    if let Some(spans) = &mut spans {
        spans.finish(status, failed);
    }
    if let Some(line) = line {
        line.write(service, (&method, request_id.as_ref()), summary, failed);
    }
}

/// Returns where a request finally goes, and that address for logs. A route overrides the listener's backend.
fn destination<'a>(
    service: &'a Service,
    backend: Backend<'a>,
    route: Option<&'a ServiceRoute>,
) -> (Backend<'a>, &'a str) {
    if let Some(route) = route {
        return (Backend::Pool(&route.pool), route.addr.as_str());
    }
    match (backend, &service.target) {
        (Backend::Pool(pool), Target::HttpPorts(_) | Target::HttpReplicas(_)) => {
            (backend, pool.authority().as_str())
        }
        _ => (backend, service.addr.as_str()),
    }
}

/// Completes the inspector's record of a request.
fn record_outcome(recording: &RecordedRequest, status: StatusCode, failed: Option<AgentFailure>) {
    match failed {
        Some(failure) => recording.failed(status, failure.row().code),
        None if status == CLIENT_GONE => recording.failed(status, "client_gone"),
        // This records a local reply. A service's response is already recorded.
        None => recording.response_head(status, &HeaderMap::new()),
    }
}
