//! The policy of the listener that a relayed request goes to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header, request};
use piko_policy::{AsSent, Distrust, ListenerGuard, PolicySet, PolicyState, Stop};
use piko_tunnel::stream::timeout::{self, ResponseTimeout};
use piko_units::HumanDuration;
use piko_wire::failure::BodyFields;
use piko_wire::{Protocol, RouteId, headers};

use crate::config::{ResponseTimeouts, TrustedProxies};
use crate::downstream::head::connection::address_value;
use crate::downstream::head::{client_chain, forwarded};
use crate::names::RemoteClaims;

/// The parts of the node's snapshot that a relayed request needs.
pub(crate) struct LastHop {
    pub(crate) policies: Arc<PolicySet>,
    pub(crate) trusted_proxies: TrustedProxies,
    pub(crate) remote_claims: Arc<RemoteClaims>,
    /// The value of `proxy.timeout`.
    pub(crate) timeout: HumanDuration,
}

impl LastHop {
    /// Returns the time after which a request counts against its upstream's health, if that is before the first hop
    /// gives up on it.
    pub(super) fn overdue_after(&self, route: &RouteId, headers: &HeaderMap) -> Option<Duration> {
        let of_endpoint = self.policies.policy(&route.endpoint).timeout();
        let overdue = ResponseTimeouts::new(self.timeout, of_endpoint, route.protocol).overdue_before_limit();
        match timeout::with(headers, overdue) {
            ResponseTimeout::Idle(overdue) => Some(overdue),
            ResponseTimeout::Unlimited | ResponseTimeout::Deadline(_) => None,
        }
    }
}

/// Applies the listener's policy, and adds the user to `head`. Returns the headers to add to the response, or `None` if
/// the request was denied and has had its response.
pub(super) async fn admit(
    guard: &ListenerGuard,
    last_hop: &LastHop,
    (head, protocol): (&mut request::Parts, Protocol),
    respond: &mut SendResponse<Bytes>,
) -> Option<Vec<(HeaderName, HeaderValue)>> {
    let as_sent = AsSent::read(head).unwrap_or_else(|| {
        // A node of an earlier release does not describe the client, so the forwarding headers are used instead.
        let client = client_chain::relayed_client(&head.headers, &last_hop.trusted_proxies);
        let is_secure = forwarded::original_scheme(&head.headers) == Some("https");
        AsSent::new(client, is_secure, Some(head))
    });
    let host = head.uri.authority().map_or("", |authority| authority.as_str());
    let decision = guard.check(&last_hop.policies, &as_sent, host, protocol).await;

    let mut state = PolicyState::default();
    if let Err(stop) = decision.apply(&mut head.headers, &mut state) {
        deny(stop, state, head, respond);
        return None;
    }
    Some(state.into_cookies())
}

/// Sends the response to a request that the listener does not get.
pub(super) fn deny(stop: Stop, state: PolicyState, head: &request::Parts, respond: &mut SendResponse<Bytes>) {
    let mut response = match stop {
        Stop::Respond(response) => *response,
        Stop::Fail(failure) => {
            let reply = failure.reply();
            let fields =
                BodyFields { request_id: head.headers.get(headers::REQUEST_ID), ..BodyFields::default() };
            let mut response = Response::new(Bytes::from(reply.body(fields)));
            *response.status_mut() = reply.status;
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response.headers_mut().insert(headers::ERROR, HeaderValue::from_static(reply.code));
            response
        }
    };

    if let Some(Distrust::UnvouchedProxy(proxy)) = state.distrust() {
        response.headers_mut().insert(headers::UNVOUCHED_PROXY, address_value(proxy));
    }
    for (name, value) in state.into_cookies() {
        response.headers_mut().append(name, value);
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }

    let body = std::mem::take(response.body_mut());
    response.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
    let is_bodiless = body.is_empty() || head.method == http::Method::HEAD;
    // Sending fails only if the other node has given up on the request.
    if let Ok(mut stream) = respond.send_response(response.map(drop), is_bodiless)
        && !is_bodiless
    {
        let _ = stream.send_data(body, true);
    }
}
