//! The sequence of one attempt: build the head, open the stream, then move both bodies.

use std::pin::pin;

use bytes::Bytes;
use http::{HeaderValue, Request, request};
use piko_policy::{Body, Failure, ListenerGuard};
use piko_telemetry::traces::{Recording, TRACEPARENT};
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::send::Sender;
use piko_wire::headers;
use pingora_http::RequestHeader;
use pingora_proxy::ProxyHttp as _;

use super::attempt::Attempt;
use super::error::AttemptError;
use super::headers::upstream_request;
use super::request_body::RequestBody;
use super::{duplex, last_hop, password, response, upgrade};
use crate::route::retry::{FailurePoint, MAX_ATTEMPTS};
use crate::route::transport::{Abort as _, PendingResponse, RequestSender, StreamError};
use crate::route::{Kind, fits_retry_buffer};

/// Sends the request to the attempt's upstream, and relays the response.
pub(super) async fn run(
    attempt: &mut Attempt<'_>,
    sender: Result<RequestSender, StreamError>,
    body: &mut RequestBody,
    span: Option<&Recording>,
) -> Result<(), AttemptError> {
    let sender =
        sender.map_err(|_| AttemptError::Upstream(FailurePoint::NothingSent, Failure::Unreachable))?;
    let head =
        upstream_request(attempt.session.req_header(), &attempt.ctx.head, &attempt.admitted.route.endpoint);
    let mut head = RequestHeader::from(head.map_err(AttemptError::fatal)?);
    let filtered = attempt.gateway.upstream_request_filter(attempt.session, &mut head, attempt.ctx).await;
    filtered.map_err(AttemptError::filter)?;
    let mut head = request::Parts::from(head);

    if let Some(guard) = attempt.upstream.policy().cloned() {
        let verdict = Box::pin(last_hop::admit(attempt, &guard, &mut head.headers)).await?;
        if let last_hop::Verdict::Responded = verdict {
            return Ok(());
        }
    }
    add_hop_headers(attempt, &mut head, span).map_err(|failure| match failure {
        // Another upstream's listener may allow the destination.
        Failure::DestinationNotAllowed if attempt.has_alternative() => {
            AttemptError::Upstream(FailurePoint::NothingSent, failure)
        }
        _ => AttemptError::fatal(failure),
    })?;
    password::add_for_listener(attempt, &mut head.headers);

    let request = Request::from_parts(head, ());
    if attempt.ctx.head.upgrade.is_some() {
        return Box::pin(send_upgrade(attempt, sender, request, body)).await;
    }
    let end_stream = body.is_empty();
    let (response, stream) = attempt.transport.send_request(sender, request, end_stream)?;
    exchange(attempt, response, stream, body, end_stream).await
}

/// Adds the headers that address the next node or the agent.
fn add_hop_headers(
    attempt: &Attempt<'_>,
    head: &mut request::Parts,
    span: Option<&Recording>,
) -> Result<(), Failure> {
    let is_relayed = matches!(attempt.upstream.target().kind(), Kind::Node { .. });
    if is_relayed {
        attempt.admitted.as_sent.write(head);
    }
    let map = &mut head.headers;
    let destination = attempt.ctx.head.destination.as_deref();
    if !is_relayed {
        ListenerGuard::address_stream(attempt.upstream.policy().map(|guard| &**guard), destination, map)?;
    } else if let Some(destination) = destination {
        destination.write_relayed(map);
    }
    if let Some(id) = attempt.ctx.ntlm_connection() {
        map.insert(headers::CLIENT, id.clone());
    }
    if is_relayed {
        if let Some(key) = attempt.ctx.hash_key() {
            map.insert(headers::AFFINITY, key.write());
        }
        if let Some(preference) = &attempt.ctx.current.upstreams.preference {
            preference.write(map);
        }
        // The first attempt skips this check, because every request would pay for the lookup.
        let count = attempt.ctx.current.upstreams.count;
        if count > 1 && (count >= MAX_ATTEMPTS || !attempt.has_alternative()) {
            map.insert(headers::FINAL_ATTEMPT, HeaderValue::from_static("1"));
        }
    } else if attempt.gateway.snapshot.policies.has_logins() {
        // The cookies stay until the last hop, because another node may need the session for a listener's policy.
        piko_login::strip_cookies(map);
    }
    if let Some(node) = attempt.upstream.through() {
        map.insert(headers::THROUGH, HeaderValue::from_str(node).map_err(|_| Failure::Internal)?);
    }
    if let Some(span) = span {
        map.insert(TRACEPARENT, span.traceparent());
    }
    Ok(())
}

/// Sends an upgrade request with its buffered body. The stream stays open for the new protocol.
async fn send_upgrade(
    attempt: &mut Attempt<'_>,
    sender: RequestSender,
    mut request: Request<()>,
    body: &mut RequestBody,
) -> Result<(), AttemptError> {
    let body = body.read_to_end(attempt.client, attempt.gateway.timeouts.request_body).await?;
    let length = body.iter().map(Bytes::len).sum::<usize>();
    if attempt.ctx.current.policy.as_ref().is_some_and(|state| !state.allows_length(length as u64)) {
        return Err(AttemptError::fatal(Failure::BodyTooLarge));
    }
    if length > 0 {
        request.headers_mut().insert(headers::UPGRADE_BODY, HeaderValue::from(length));
    }
    // The stream stays open even without a body, because it carries the upgraded protocol.
    let end_stream = false;
    let (response, stream) = attempt.transport.send_request(sender, request, end_stream)?;
    upgrade::run(attempt, response, stream, body).await
}

/// Moves the request body and the response concurrently, until the response is complete.
async fn exchange(
    attempt: &mut Attempt<'_>,
    response: PendingResponse,
    mut stream: Sender,
    body: &mut RequestBody,
    end_stream: bool,
) -> Result<(), AttemptError> {
    let progress = Progress::default();
    let headers = &attempt.session.req_header().headers;

    // The response timeout must not run while the tunnel itself delays an upload that is large or of unknown length.
    if !end_stream
        && !fits_retry_buffer(headers)
        && let Some(transfer) = stream.transfer()
    {
        transfer.set_length(piko_wire::framing::content_length(headers).ok().flatten().unwrap_or_default());
        progress.follow(&transfer);
    }

    let result = {
        let read_timeout = attempt.gateway.timeouts.request_body;
        // Each attempt sends the body from its start.
        body.set_filters(if end_stream { None } else { attempt.ctx.body_filters(Body::Request) });
        let shared = body.shared.clone();
        let client = attempt.client;
        let upload = pin!(body.send(client, &mut stream, &progress, read_timeout, end_stream));
        let download = pin!(async {
            let response = attempt.response_head(response, &progress).await?;
            response::relay(attempt, response).await
        });
        duplex::run(client, shared, upload, download).await
    };

    // The reset tells a relaying node to count the timeout against the service.
    if matches!(result, Err(AttemptError::Upstream(_, Failure::Timeout))) && attempt.counts_timeouts() {
        stream.time_out();
    }
    result
}
