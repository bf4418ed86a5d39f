//! A request during admission, and after it.

use std::collections::VecDeque;
use std::time::Duration;

use piko_auth::Claims;
use piko_body::BodyStream;
use piko_policy::{AsSent, ResolvedEndpoint, Token};
use piko_wire::{RouteId, TenantId};

/// What policies and plugins may still change.
pub(super) struct Pending {
    pub(super) token: Token,
    /// `None` if the request names no endpoint, which a plugin may then choose.
    pub(super) destination: Option<ResolvedEndpoint>,
    /// The request body, if a plugin has read or edited it.
    pub(super) body: Option<Box<BodyStream>>,
    pub(super) fallbacks: Fallbacks,
}

/// Endpoints to try after the current one fails.
#[derive(Default)]
pub(super) struct Fallbacks {
    pub(super) destinations: VecDeque<ResolvedEndpoint>,
    /// A request that is not idempotent may be sent again.
    pub(super) any_method: bool,
}

/// A request that every guard has let through. Only admission makes one, and forwarding accepts nothing else.
pub(super) struct Admitted {
    /// The listener that serves the endpoint, which may be a wildcard.
    pub(super) route: RouteId,
    /// Time to the response head. `None` is unlimited.
    pub(super) timeout: Option<Duration>,
    /// The listener's own limit on requests in flight.
    pub(super) in_flight: Option<u32>,
    pub(super) body: Option<Box<BodyStream>>,
    pub(super) fallbacks: Fallbacks,
    /// For the policy of the listener.
    pub(super) as_sent: AsSent,
    /// The client's token, and the tenant that it was verified for. The request ends when either is withdrawn.
    pub(super) token: Option<(Box<Claims>, Option<TenantId>)>,
}
