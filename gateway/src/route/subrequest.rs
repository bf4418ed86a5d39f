//! Requests that the node itself sends to an endpoint, such as a plugin's `fetch`. No filter runs on them.

use bytes::{Bytes, BytesMut};
use http::uri::Scheme;
use http::{HeaderValue, Request, Response, Uri, Version, header, request};
use piko_plugin_host::SendError;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_tunnel::stream::classify::FailureClass;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::send::ChunkPosition;
use piko_wire::{EndpointKey, Protocol, RouteId, headers};

use super::dispatch::{Attempts, Dispatch, Failed, dispatch};
use super::outlier::Outcome;
use super::retry::{self, FailurePoint, RetryFacts};
use super::{Criteria, InFlight, Kind, Router};
use crate::route::transport::{RequestSender, ResponseHead, StreamError, Transport, is_graceful_end};
use piko_cluster::Names;
use piko_policy::{AsSent, Endpoints, Failure, Liveness, ResolvedEndpoint};

/// A request of the node's own in the retry loop.
struct Subrequest<'a> {
    router: &'a Router,
    route: RouteId,
    head: Request<()>,
    body: Bytes,
    max_body: usize,
    attempts: Attempts,
    generation: u64,
    /// The response, once an attempt has succeeded.
    response: Option<Response<Bytes>>,
}

/// Sends a request whose URI is a path, and buffers up to `max_body` bytes of the response. The caller applies a
/// timeout. `generation` is that of the client's request, which may be much older.
pub(crate) async fn send(
    router: &Router,
    endpoint: &EndpointKey,
    generation: u64,
    request: Request<Bytes>,
    max_body: usize,
) -> Result<Response<Bytes>, SendError> {
    let route = RouteId::new(ResolvedEndpoint::named(router, endpoint).listener(), Protocol::Http);
    let (head, body) = request.into_parts();
    let head = upstream_head(head, body.len(), endpoint, &route)?;
    let mut request = Subrequest {
        router,
        route,
        head,
        body,
        max_body,
        attempts: Attempts::default(),
        generation,
        response: None,
    };
    dispatch(&mut request).await?;
    request.response.ok_or_else(|| unreachable(Failure::Internal))
}

/// Builds the head that the tunnel carries. `route` is the listener that serves `endpoint`, and may be a wildcard.
fn upstream_head(
    mut head: request::Parts,
    body_length: usize,
    endpoint: &EndpointKey,
    route: &RouteId,
) -> Result<Request<()>, SendError> {
    // The caller may have copied the client's headers.
    piko_login::strip_cookies(&mut head.headers);

    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let uri = Uri::builder()
        .scheme(Scheme::HTTP)
        .authority(endpoint.endpoint.as_str())
        .path_and_query(target)
        .build();
    head.uri = uri.map_err(|_| unreachable(Failure::InvalidEndpoint))?;
    head.version = Version::HTTP_2;

    for (name, value) in route.endpoint.headers() {
        let value = HeaderValue::from_str(value).map_err(|_| unreachable(Failure::InvalidEndpoint))?;
        head.headers.insert(name, value);
    }
    if body_length > 0 || !head.method.is_idempotent() {
        head.headers.insert(header::CONTENT_LENGTH, body_length.into());
    }
    Ok(Request::from_parts(head, ()))
}

impl Subrequest<'_> {
    /// Returns a copy of the head for one attempt at `upstream`.
    fn head_for(&self, upstream: &InFlight) -> Request<()> {
        let (mut head, ()) = self.head.clone().into_parts();
        // The request has no client address or login session. Unless the other node is told so, its listeners go by the
        // caller's `X-Forwarded-For`.
        if let Kind::Node { .. } = upstream.target().kind() {
            AsSent::default().write(&mut head);
        }
        if let Some(node) = upstream.through().and_then(|node| HeaderValue::from_str(node).ok()) {
            head.headers.insert(headers::THROUGH, node);
        }
        Request::from_parts(head, ())
    }
}

impl Endpoints for Router {
    fn names(&self) -> &Names {
        self.table.names()
    }

    fn liveness(&self, listener: &EndpointKey) -> Liveness {
        self.listener_liveness(listener)
    }

    fn is_known(&self, listener: &EndpointKey) -> bool {
        self.listener_liveness(listener) != Liveness::Absent || self.gone_for(listener).is_some()
    }
}

impl Dispatch for Subrequest<'_> {
    type Error = SendError;

    const MAX_ATTEMPTS: usize = retry::MAX_ATTEMPTS;

    fn attempts(&mut self) -> &mut Attempts {
        &mut self.attempts
    }

    fn retry_facts(&self) -> RetryFacts {
        RetryFacts {
            idempotent: self.head.method().is_idempotent(),
            replayable: true,
            attempts: self.attempts.count,
        }
    }

    async fn select(&mut self) -> Result<InFlight, SendError> {
        let excluded = &self.attempts.excluded;
        let repeatable = self.head.method().is_idempotent();
        let criteria =
            Criteria { excluded, repeatable, key: None, preference: None, generation: self.generation };
        let selected = self.router.select(&self.route, criteria).await;
        selected.ok_or_else(|| unreachable(self.router.no_upstream_reason(&self.route, &self.attempts).0))
    }

    async fn attempt(
        &mut self,
        upstream: InFlight,
        transport: Transport,
        sender: Result<RequestSender, StreamError>,
    ) -> Result<(), Failed<SendError>> {
        let sender = sender.map_err(|_| failed(FailurePoint::NothingSent, Failure::Unreachable))?;
        // The node has neither a client address nor a login session to show to a listener's policy.
        if upstream.policy().is_some() {
            return Err(failed(FailurePoint::NothingSent, Failure::AccessDenied));
        }

        let head = self.head_for(&upstream);
        let (mut pending, mut stream) =
            transport.send_request(sender, head, self.body.is_empty()).map_err(lost)?;
        if !self.body.is_empty() {
            // If the upstream stopped reading, its response reports the cause.
            let _ = stream.data(self.body.clone(), ChunkPosition::Last).await;
        }

        for _ in 0..=MAX_INFORMATIONAL {
            let ResponseHead::Final(response) = transport.next_head(&mut pending).await.map_err(lost)? else {
                continue;
            };
            let class = FailureClass::of_response(response.headers());
            upstream.record(Outcome::of(response.status(), class, &self.router.rules()));
            if let Some(code) = response.headers().get(headers::ERROR) {
                let not_reached = matches!(class, Some(FailureClass::NotReached));
                let point = if not_reached { FailurePoint::NotReached } else { FailurePoint::Final };
                let upstreams = self.router.remote_upstreams(&self.route, &self.attempts, &upstream);
                self.attempts.readmit_relay(point, !self.body.is_empty(), upstreams);
                return Err(Failed {
                    point,
                    error: SendError::Unreachable(format!("agent reported {code:?}")),
                });
            }

            let (head, body) = response.into_parts();
            let body = read(body, self.max_body).await;
            let body = body.map_err(|error| Failed { point: FailurePoint::Final, error })?;
            self.response = Some(Response::from_parts(head, body));
            return Ok(());
        }
        Err(failed(FailurePoint::Final, Failure::BadResponse))
    }
}

async fn read(mut body: Receiver, max: usize) -> Result<Bytes, SendError> {
    let mut all = BytesMut::new();
    while let Some(data) = body.data().await {
        match data {
            Ok(data) if all.len() + data.len() > max => return Err(SendError::TooLarge),
            Ok(data) => all.extend_from_slice(&data),
            Err(error) if is_graceful_end(&error) => break,
            Err(_) => return Err(unreachable(Failure::Truncated)),
        }
    }
    Ok(all.freeze())
}

fn unreachable(failure: Failure) -> SendError {
    SendError::Unreachable(failure.reply().message.into())
}

fn failed(point: FailurePoint, failure: Failure) -> Failed<SendError> {
    Failed { point, error: unreachable(failure) }
}

fn lost(error: StreamError) -> Failed<SendError> {
    let (point, failure) = retry::classify(&error);
    failed(point, failure)
}
