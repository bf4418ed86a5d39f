//! The timeout for a response head, chosen the same way by node and agent.

use std::time::Duration;

use http::{HeaderMap, header};

use piko_wire::{grpc, headers};

/// The time that a service has for its response head by default. A language model that does not stream needs minutes.
pub const DEFAULT_SERVICE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that a TCP service has to accept a connection by default.
pub const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest gRPC deadline enforced here. Longer ones are effectively unlimited and are left to the client and
/// service.
const MAX_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// How long to wait for a response head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseTimeout {
    /// There is no timeout, as for event streams and gRPC calls without a deadline.
    Unlimited,
    /// The timeout runs from the last request byte transferred.
    Idle(Duration),
    /// The timeout runs from the request head, regardless of body progress. This is a gRPC call's own deadline.
    Deadline(Duration),
}

/// Returns the response timeout for a request with these headers. A `configured` timeout of `None` means no limit.
pub fn with(headers: &HeaderMap, configured: Option<Duration>) -> ResponseTimeout {
    if grpc::content_type(headers).is_some() {
        let deadline = grpc::deadline(headers).filter(|deadline| *deadline <= MAX_DEADLINE);
        return deadline.map_or(ResponseTimeout::Unlimited, ResponseTimeout::Deadline);
    }
    let mut accepted = headers.get_all(header::ACCEPT).into_iter();
    let is_event_stream = accepted.any(|value| headers::has_token(value, "text/event-stream"));
    if is_event_stream {
        return ResponseTimeout::Unlimited;
    }
    configured.map_or(ResponseTimeout::Unlimited, ResponseTimeout::Idle)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::HeaderName;

    use super::*;

    #[test]
    fn event_streams_and_grpc_override_the_configured_timeout() {
        let configured = Duration::from_secs(60);
        let timeout = |pairs: &[(&'static str, &str)]| {
            let field = |(name, value): &(&'static str, &str)| {
                (HeaderName::from_static(name), value.parse().unwrap())
            };
            with(&pairs.iter().map(field).collect(), Some(configured))
        };
        let grpc = ("content-type", "application/grpc+proto");
        assert_eq!(timeout(&[]), ResponseTimeout::Idle(configured));
        assert_eq!(timeout(&[("accept", "text/html, */*")]), ResponseTimeout::Idle(configured));
        assert_eq!(timeout(&[("accept", "text/event-stream")]), ResponseTimeout::Unlimited);
        assert_eq!(timeout(&[("accept", "text/html, text/event-stream;q=0.9")]), ResponseTimeout::Unlimited);
        assert_eq!(timeout(&[grpc]), ResponseTimeout::Unlimited);
        assert_eq!(
            timeout(&[grpc, ("grpc-timeout", "5S")]),
            ResponseTimeout::Deadline(Duration::from_secs(5))
        );
        assert_eq!(timeout(&[grpc, ("grpc-timeout", "99999999H")]), ResponseTimeout::Unlimited);
        assert_eq!(timeout(&[("grpc-timeout", "5S")]), ResponseTimeout::Idle(configured), "not gRPC");
        assert_eq!(with(&HeaderMap::new(), None), ResponseTimeout::Unlimited);
    }
}
