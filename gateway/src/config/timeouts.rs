//! How long a node waits for an endpoint's responses.

use std::time::Duration;

use piko_tunnel::stream::timeout::{DEFAULT_CONNECT_TIMEOUT, DEFAULT_SERVICE_TIMEOUT};
use piko_units::HumanDuration;
use piko_wire::Protocol;

/// The default of `proxy.timeout`. It is longer than the agent's, whose error names the slow service.
pub(super) const DEFAULT_TIMEOUT: HumanDuration = HumanDuration::secs(DEFAULT_SERVICE_TIMEOUT.as_secs() + 30);
/// By default, a service that has not responded after this time may be hanging.
const DEFAULT_OVERDUE: Duration = Duration::from_secs(60);

/// The time limits of one request. `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseTimeouts {
    /// The request fails without a response head by then.
    pub(crate) limit: Option<Duration>,
    /// From then on, the request counts against its upstream's health, and a stream no longer holds a permit.
    pub(crate) overdue: Option<Duration>,
}

impl ResponseTimeouts {
    /// Takes `proxy.timeout`, and the `timeout` of the endpoint's policy. A configured value applies to both limits.
    pub(crate) fn new(
        of_node: HumanDuration,
        of_endpoint: Option<HumanDuration>,
        protocol: Protocol,
    ) -> Self {
        let (limit, overdue) = match (of_endpoint, protocol) {
            (Some(configured), _) => (configured.limit(), configured.limit()),
            (None, _) if of_node != DEFAULT_TIMEOUT => (of_node.limit(), of_node.limit()),
            (None, Protocol::Tcp) => (Some(DEFAULT_CONNECT_TIMEOUT), Some(DEFAULT_CONNECT_TIMEOUT)),
            (None, Protocol::Http) => (of_node.limit(), Some(DEFAULT_OVERDUE)),
        };
        ResponseTimeouts { limit, overdue }
    }

    /// The time at which a request is overdue, if it goes on waiting then.
    pub(crate) fn overdue_before_limit(self) -> Option<Duration> {
        if self.overdue == self.limit { None } else { self.overdue }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_for_http_outlasts_a_minute() {
        let seconds = |of_node, of_endpoint: Option<u64>, protocol| {
            let timeouts = ResponseTimeouts::new(of_node, of_endpoint.map(HumanDuration::secs), protocol);
            [timeouts.limit, timeouts.overdue, timeouts.overdue_before_limit()]
                .map(|time| time.map(|time| time.as_secs()))
        };
        assert_eq!(seconds(DEFAULT_TIMEOUT, None, Protocol::Http), [Some(630), Some(60), Some(60)]);
        assert_eq!(seconds(DEFAULT_TIMEOUT, None, Protocol::Tcp), [Some(60), Some(60), None]);
        for protocol in [Protocol::Http, Protocol::Tcp] {
            assert_eq!(seconds(HumanDuration::secs(600), None, protocol), [Some(600), Some(600), None]);
            assert_eq!(seconds(DEFAULT_TIMEOUT, Some(630), protocol), [Some(630), Some(630), None]);
            assert_eq!(seconds(DEFAULT_TIMEOUT, Some(0), protocol), [None, None, None]);
            assert_eq!(seconds(HumanDuration::secs(0), None, protocol), [None, None, None]);
        }
    }
}
