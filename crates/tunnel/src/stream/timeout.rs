//! How long a node or an agent waits for the head of an answer: one rule for both.

use std::time::Duration;

use http::{HeaderMap, header};

use piko_wire::{grpc, headers};

/// Longest deadline of a gRPC call that is kept here. A longer one is the client's and the service's to keep: a
/// timer of years is none.
const MAX_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// How long an answer's head may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseTimeout {
    /// As long as the client waits: events, and calls of gRPC without a deadline, come when they come.
    Unlimited,
    /// So long after the last byte of the request that moved.
    Idle(Duration),
    /// So long after the request's head, however its body moves: the call's own deadline.
    Deadline(Duration),
}

/// The patience with a request. `usual` is the configured one; `None` there is no limit.
pub fn with(headers: &HeaderMap, configured: Option<Duration>) -> ResponseTimeout {
    if grpc::content_type(headers).is_some() {
        let deadline = grpc::deadline(headers).filter(|deadline| *deadline <= MAX_DEADLINE);
        return deadline.map_or(ResponseTimeout::Unlimited, ResponseTimeout::Deadline);
    }
    let mut accepted = headers.get_all(header::ACCEPT).into_iter();
    let events = accepted.any(|value| headers::has_token(value, "text/event-stream"));
    configured.filter(|_| !events).map_or(ResponseTimeout::Unlimited, ResponseTimeout::Idle)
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
        assert_eq!(timeout(&[("grpc-timeout", "5S")]), ResponseTimeout::Idle(configured), "not a call");
        assert_eq!(with(&HeaderMap::new(), None), ResponseTimeout::Unlimited);
    }
}
