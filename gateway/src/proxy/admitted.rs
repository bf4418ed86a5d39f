//! The forms of a request during admission ([`Pending`]) and after it ([`Admitted`]).

use http::HeaderValue;
use piko_auth::Claims;
use piko_body::BodyStream;
use piko_policy::{AsSent, ResolvedEndpoint, Token};
use piko_units::Secret;
use piko_wire::{EndpointKey, RouteId, TenantId};

use crate::config::ResponseTimeouts;
use crate::names::ClaimedName;

/// What the client has presented and asked for, which is the same for every attempt.
#[derive(Clone)]
pub(super) struct Identified {
    pub(super) token: Token,
    /// The text of the verified token, if a plugin may read it.
    pub(super) bearer: Option<Box<Secret>>,
    pub(super) as_sent: AsSent,
    /// The endpoint that a TCP connection dialed, before any plugin rerouted it.
    pub(super) dialed: Option<EndpointKey>,
    /// The endpoint in a host of the form `PORT--NAME`. The port means nothing at any other endpoint.
    pub(super) port_owner: Option<EndpointKey>,
    /// The endpoint whose agent has claimed the request's host or public port, and that claim. The claim means nothing
    /// at any other endpoint.
    pub(super) claim: Option<Box<(EndpointKey, ClaimedName)>>,
}

/// A request during admission, whose destination and body policies and plugins may still change.
pub(super) struct Pending {
    pub(super) client: Identified,
    /// The endpoint that the request is at. If the request names none, a plugin may still choose one.
    pub(super) destination: Option<ResolvedEndpoint>,
    /// The request body, if a plugin has read or edited it.
    pub(super) body: Option<Box<BodyStream>>,
}

/// The state of admission after a run of plugins.
#[derive(PartialEq, Eq)]
pub(super) enum Progress {
    /// Policies or further plugins may have work.
    More,
    /// Every plugin has run, and the policies have seen the result.
    Done,
}

/// A request that every guard has let through. Only admission makes one, and forwarding accepts nothing else.
pub(super) struct Admitted {
    /// The listener that serves the endpoint, which may be a wildcard.
    pub(super) route: RouteId,
    pub(super) timeouts: ResponseTimeouts,
    /// The listener's own limit on requests in flight.
    pub(super) in_flight: Option<u32>,
    pub(super) body: Option<Box<BodyStream>>,
    /// The request as the policy of the listener sees it.
    pub(super) as_sent: AsSent,
    /// The client's password, if it is withheld from the service but a listener may check it.
    pub(super) password: Option<HeaderValue>,
    pub(super) token: Option<VerifiedToken>,
}

/// The client's token, and the tenant that it was verified for. The request ends when either is withdrawn.
pub(super) struct VerifiedToken {
    pub(super) claims: Box<Claims>,
    pub(super) tenant: Option<TenantId>,
}
