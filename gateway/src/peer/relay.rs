//! The relay of another node's stream to a local agent, or to a third node on a detour. [`super::pump`] moves the
//! bytes.
//!
//! A bodiless request is retried at another local agent if no service got it, or if it is idempotent and the tunnel was
//! lost before the response. A stream that no agent started on is refused, so the other node may retry it whatever its
//! method.

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, request};
use piko_cluster::Hop;
use piko_telemetry::traces::{Context, Recording, TRACEPARENT, Traces};
use piko_tunnel::Windows;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::classify::{overload_reason, tunnel_lost_reason};
use piko_tunnel::stream::receive::Receiver;
use piko_wire::framing::wants_byte_stream;
use piko_wire::{DestinationAddr, EndpointKey, NodeId, Protocol, RouteId, headers};
use smol_str::ToSmolStr as _;
use tracing::debug;

use super::attempt::{MAX_ATTEMPTS, RelayAttempt, Stop};
use super::last_hop::{self, LastHop};
use super::pump::pump;
use crate::route::affinity::Key;
use crate::route::dispatch::{Attempts, Dispatch, Failed, dispatch};
use crate::route::preference::AgentPreference;
use crate::route::retry::{FailurePoint, RetryFacts};
use crate::route::transport::{RequestSender, StreamError, Transport};
use crate::route::{Criteria, InFlight, RemoteRetry, Router, fits_retry_buffer};
use piko_policy::{AsSent, Failure, ListenerGuard, PolicyState};

/// The value of [`headers::FINAL_ATTEMPT`] by which a node without an upstream marks a request that it passes on. A
/// request is passed on at most once.
const PASSED_ON: &str = "2";

/// A relayed stream in the retry loop.
struct Relay<'a> {
    router: &'a Router,
    last_hop: &'a LastHop,
    route: &'a RouteId,
    respond: &'a mut SendResponse<Bytes>,
    windows: &'a Arc<Windows>,
    /// The request head, or `None` once the request cannot be replayed.
    head: Option<request::Parts>,
    body: Option<Receiver>,
    /// The request is idempotent and has no body.
    repeatable: bool,
    key: Option<Key>,
    destination: Option<Box<DestinationAddr>>,
    remote_retry: RemoteRetry,
    attempts: Attempts,
    /// The tenants' generation when the stream arrived.
    generation: u64,
}

/// How a stream ends after a failure.
enum Ending {
    /// The other node's stream must be reset with this code.
    Reset(Reason),
    /// The stream has already ended, or is reset when it is dropped.
    Done,
}

/// Serves one stream that another node has relayed, and resets it if no agent responds.
pub(super) async fn relay(incoming: Incoming, router: &Router, last_hop: &LastHop) {
    let Incoming { request, mut respond } = incoming;
    let (mut head, body) = request.into_parts();
    let Some(endpoint) = EndpointKey::of_stream(&head.headers) else {
        return respond.send_reset(Reason::PROTOCOL_ERROR);
    };
    let Some(hop) = take_hop(&mut head.headers) else {
        return respond.send_reset(Reason::PROTOCOL_ERROR);
    };
    let route = &route_of(router, &endpoint, &head);
    let windows = &body.windows().clone();

    if let Some((node, Hop::Last)) = hop.next() {
        if let Err(reason) =
            detour(router, &node, route, (head, &mut Some(body)), &mut respond, windows).await
        {
            debug!(%endpoint, node.id = %node, ?reason, "failed to forward a peer's request");
            respond.send_reset(reason);
        }
        return;
    }

    let Ok(destination) = DestinationAddr::take_relayed(&mut head.headers) else {
        return respond.send_reset(Reason::PROTOCOL_ERROR);
    };
    // The agent has no use for the affinity key.
    let affinity = take_all(&mut head.headers, headers::AFFINITY);
    let key = affinity_key(&affinity, &head.headers);
    let bodiless = body.is_end_stream() || wants_byte_stream(&head);
    let may_pass_on = !bodiless && destination.is_none() && may_pass_on(&head.headers);
    let mut relay = Relay {
        router,
        last_hop,
        route,
        respond: &mut respond,
        windows,
        repeatable: head.method.is_idempotent() && body.is_end_stream(),
        key,
        destination: destination.map(Box::new),
        remote_retry: RemoteRetry::take(&mut head.headers, bodiless),
        head: Some(head),
        body: Some(body),
        attempts: Attempts::with_preference(AgentPreference::read(&affinity, &last_hop.remote_claims)),
        generation: router.owners.generation(),
    };
    let Err(Ending::Reset(mut reason)) = dispatch(&mut relay).await else { return };

    // If the agent has just moved to another node, the request follows it, because the sender no longer has the body
    // for a retry.
    if may_pass_on
        && relay.attempts.count == 0
        && !router.owners.has_changed(&endpoint, relay.generation)
        && let Some(node) = router.moved_to(route, relay.attempts.claim())
        && let Some(mut head) = relay.head.take()
    {
        head.headers.insert(headers::FINAL_ATTEMPT, HeaderValue::from_static(PASSED_ON));
        head.headers.extend(affinity.into_iter().map(|value| (headers::AFFINITY, value)));
        match Box::pin(detour(router, &node, route, (head, &mut relay.body), relay.respond, windows)).await {
            Ok(()) => return,
            Err(last) => reason = last,
        }
    }
    relay.respond.send_reset(reason);
}

impl Dispatch for Relay<'_> {
    type Error = Ending;

    const MAX_ATTEMPTS: usize = MAX_ATTEMPTS;

    fn attempts(&mut self) -> &mut Attempts {
        &mut self.attempts
    }

    fn retry_facts(&self) -> RetryFacts {
        RetryFacts {
            idempotent: self.repeatable,
            replayable: self.head.is_some(),
            attempts: self.attempts.count,
        }
    }

    async fn select(&mut self) -> Result<InFlight, Ending> {
        let criteria = Criteria {
            excluded: &self.attempts.excluded,
            repeatable: self.repeatable,
            key: self.key,
            preference: self.attempts.preference.as_deref(),
            generation: self.generation,
        };
        let selected = tokio::select! {
            selected = self.router.select_local(self.route, criteria, self.remote_retry) => selected,
            // The client disconnected, or the other node retries elsewhere.
            _ = poll_fn(|cx| self.respond.poll_reset(cx)) => return Err(Ending::Done),
        };
        selected.ok_or_else(|| Ending::Reset(self.refusal()))
    }

    async fn attempt(
        &mut self,
        upstream: InFlight,
        transport: Transport,
        sender: Result<RequestSender, StreamError>,
    ) -> Result<(), Failed<Ending>> {
        let Ok(sender) = sender else { return Err(self.nothing_sent()) };
        let Some(mut head) = self.head.take() else { return Err(self.nothing_sent()) };

        let Relay { router, route, repeatable, .. } = *self;
        let attempts = &self.attempts;
        let bodiless = self.body.as_ref().is_none_or(Receiver::is_end_stream);
        let destination = self.destination.as_deref();
        // Agents with destinations are never ejected, so the other node's retry could meet the same one each time.
        let holds_data = destination.is_some()
            && wants_byte_stream(&head)
            && !head.headers.contains_key(headers::UPGRADE_BODY);
        let mut attempt = RelayAttempt {
            router,
            route,
            attempts,
            upstream,
            transport,
            destination,
            bodiless: bodiless || holds_data,
            may_retry: sender_may_retry(&head, bodiless),
            repeatable,
            probe_timeout: None,
            overdue_after: self.last_hop.overdue_after(route, &head.headers),
            upload: OnceLock::new(),
            response_headers: Vec::new(),
        };
        if let Some(limit) = attempt.upstream.probe()
            && repeatable
            && attempt.has_alternative()
        {
            attempt.probe_timeout = Some(limit);
        }
        // The steps below adapt the head to this listener, so a retry needs the original.
        let copy = if attempt.can_retry_locally() { Some(head.clone()) } else { None };

        if let Some(guard) = attempt.upstream.policy() {
            let admit = last_hop::admit(guard, self.last_hop, (&mut head, route.protocol), self.respond);
            let Some(response_headers) = Box::pin(admit).await else { return Ok(()) };
            attempt.response_headers = response_headers;
        }
        if attempt.upstream.checks_password() {
            piko_wire::password::restore(&mut head.headers);
        }
        AsSent::remove(&mut head.headers);
        let guard = attempt.upstream.policy().map(|guard| &**guard);
        if let Err(failure) = ListenerGuard::address_stream(guard, destination, &mut head.headers) {
            // This listener has no destinations, but another agent's may.
            if copy.is_some() {
                self.head = copy;
                return Err(Failed {
                    point: FailurePoint::NothingSent,
                    error: Ending::Reset(Reason::REFUSED_STREAM),
                });
            }
            last_hop::deny(failure.into(), PolicyState::default(), &head, self.respond);
            return Ok(());
        }
        if self.last_hop.policies.has_logins() {
            piko_login::strip_cookies(&mut head.headers);
        }

        let Err(stop) = pump((head, &mut self.body), self.respond, self.windows, sender, &attempt).await
        else {
            return Ok(());
        };
        if copy.is_some() && attempt.can_retry_locally() {
            self.head = copy;
        }
        Err(self.classify(stop, &attempt))
    }
}

impl Relay<'_> {
    /// Returns how far a stopped attempt got, and how the stream ends unless a retry follows.
    fn classify(&self, stop: Stop, attempt: &RelayAttempt<'_>) -> Failed<Ending> {
        // The first two cases report a lost tunnel. A refusal would make the other node exclude this one, although it
        // has a new tunnel or listener by now.
        let is_replaced = self.head.is_none() && attempt.transport.line().is_suspended();
        let (point, reason) = match stop {
            Stop::Elsewhere if is_replaced => (FailurePoint::TunnelLost, tunnel_lost_reason()),
            Stop::Reset(Reason::REFUSED_STREAM) if attempt.may_retry && self.attempts.has_new_listener() => {
                (FailurePoint::Refused, tunnel_lost_reason())
            }
            Stop::Elsewhere => (FailurePoint::NotReached, Reason::REFUSED_STREAM),
            Stop::Reset(reason) if reason == tunnel_lost_reason() => (FailurePoint::TunnelLost, reason),
            Stop::Reset(reason) => (FailurePoint::Reset, reason),
            Stop::Truncated => return Failed { point: FailurePoint::Final, error: Ending::Done },
        };
        Failed { point, error: Ending::Reset(reason) }
    }

    /// Returns the failure of an attempt that could not open a stream.
    fn nothing_sent(&self) -> Failed<Ending> {
        Failed { point: FailurePoint::NothingSent, error: Ending::Reset(self.refusal()) }
    }

    /// Returns the reset code for a stream that no local agent can take.
    fn refusal(&self) -> Reason {
        let (failure, _) = self.router.no_upstream_reason(self.route, &self.attempts);
        let endpoint = &self.route.endpoint;
        let protocol = self.route.protocol_name();
        debug!(%endpoint, protocol, why = failure.reply().message, "refused a peer's request");
        if failure == Failure::TunnelOverloaded { overload_reason() } else { Reason::REFUSED_STREAM }
    }
}

/// Starts a span for the stream if the sending node traces it, and makes it the parent for the next hop.
pub(super) fn start_span(request: &mut Request<Receiver>, traces: &Traces) -> Option<Recording> {
    if !traces.is_on() {
        return None;
    }
    let mut span = traces.join(Context::of(request.headers()), || "relay".into())?;
    request.headers_mut().insert(TRACEPARENT, span.traceparent());
    let endpoint = EndpointKey::of_stream(request.headers());
    span.set("piko.endpoint", endpoint.as_ref().map(EndpointKey::to_smolstr));
    Some(span)
}

/// Returns the route of a stream: an HTTP request, or a CONNECT that carries a TCP connection or a UDP flow.
fn route_of(router: &Router, endpoint: &EndpointKey, head: &request::Parts) -> RouteId {
    if head.method != Method::CONNECT {
        return endpoint.by(Protocol::Http).into();
    }
    match head.headers.get(headers::UPGRADE) {
        Some(framing) if framing == headers::UDP_FRAMING => router.flow_route(endpoint),
        _ => endpoint.by(Protocol::Tcp).into(),
    }
}

/// Returns the key in the values of [`headers::AFFINITY`]. Nodes of earlier releases send only the name of an NTLM
/// connection, so that is the fallback.
fn affinity_key(affinity: &[HeaderValue], headers: &HeaderMap) -> Option<Key> {
    let key = affinity.first().and_then(Key::read);
    key.or_else(|| headers.get(headers::CLIENT).map(|name| Key::of(name.as_bytes())))
}

/// Returns whether a request with a body may be passed on to a third node. The sender can retry a small body itself.
fn may_pass_on(headers: &HeaderMap) -> bool {
    let was_passed_on = headers.get(headers::FINAL_ATTEMPT).is_some_and(|value| value == PASSED_ON);
    !fits_retry_buffer(headers) && !was_passed_on
}

/// Returns whether the sending node could retry the request after the loss of a tunnel.
fn sender_may_retry(head: &request::Parts, bodiless: bool) -> bool {
    if head.method == Method::CONNECT {
        return true;
    }
    head.method.is_idempotent() && (bodiless || wants_byte_stream(head) || fits_retry_buffer(&head.headers))
}

/// Removes a header, and returns its values.
fn take_all(headers: &mut HeaderMap, name: HeaderName) -> Vec<HeaderValue> {
    let values = Vec::from_iter(headers.get_all(&name).iter().cloned());
    if !values.is_empty() {
        headers.remove(name);
    }
    values
}

/// Parses and removes the detour header, so that the next node either serves the stream locally or refuses it. Returns
/// `None` if the header is invalid.
fn take_hop(headers: &mut HeaderMap) -> Option<Hop> {
    match headers.remove(headers::THROUGH) {
        None => Some(Hop::Last),
        Some(node) => Some(Hop::Through(node.to_str().ok()?.parse().ok()?)),
    }
}

/// Forwards a stream to `node` over this node's direct link, without retries.
async fn detour(
    router: &Router,
    node: &NodeId,
    route: &RouteId,
    request: (request::Parts, &mut Option<Receiver>),
    respond: &mut SendResponse<Bytes>,
    windows: &Arc<Windows>,
) -> Result<(), Reason> {
    let upstream = router.link(node, &route.endpoint.tenant).ok_or(Reason::REFUSED_STREAM)?;
    let (lane, sender) = upstream.target().open().await;
    let sender = sender.map_err(|_| Reason::REFUSED_STREAM)?;

    let attempts = &Attempts::default();
    let attempt = RelayAttempt {
        router,
        route,
        attempts,
        upstream,
        transport: lane.transport,
        destination: None,
        bodiless: false,
        repeatable: false,
        may_retry: false,
        probe_timeout: None,
        overdue_after: None,
        upload: OnceLock::new(),
        response_headers: Vec::new(),
    };
    match pump(request, respond, windows, sender, &attempt).await {
        Ok(()) | Err(Stop::Truncated) => Ok(()),
        Err(Stop::Reset(reason)) => Err(reason),
        Err(Stop::Elsewhere) => Err(Reason::REFUSED_STREAM),
    }
}
