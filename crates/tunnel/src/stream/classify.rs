//! Classification of agent-generated errors (`x-piko-error`), and the stream reset codes used between nodes.

use h2::Reason;
use http::HeaderMap;

use piko_wire::failure::AgentFailure;
use piko_wire::headers::ERROR;

/// The first of three unregistered error codes. A node that does not know them treats them as ordinary resets (RFC
/// 9113, section 7).
const TIMEOUT: u32 = 0x7069_6b6f;
const OVERLOAD: u32 = TIMEOUT + 1;
const TUNNEL_LOST: u32 = TIMEOUT + 2;

/// Returns the reset code for a peer node when the response has timed out. The peer, which has the agent, records the
/// timeout against the service. Its own timeout may be longer, and it could not otherwise tell this from a client
/// disconnect.
pub fn timeout_reason() -> Reason {
    Reason::from(TIMEOUT)
}

/// Returns the reset code for a peer node when the agents' tunnels are at their request limit. The request was not
/// started, and the peer can report the overload to its client.
pub fn overload_reason() -> Reason {
    Reason::from(OVERLOAD)
}

/// Returns the reset code for a peer node when the agent's tunnel has failed before the response started. The service
/// may have processed the request, as when a local tunnel fails.
pub fn tunnel_lost_reason() -> Reason {
    Reason::from(TUNNEL_LOST)
}

/// What an agent-generated error implies about the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureClass {
    /// The request never reached the service. It can be retried on another upstream, whatever its method.
    NotReached,
    /// The service timed out. It may have processed the request.
    Timeout,
    /// The service closed the connection or sent an invalid response. It may have processed the request.
    Broken,
    /// The failure was not caused by the service.
    Unrelated,
}

impl FailureClass {
    /// Classifies a failure reported by an agent.
    pub fn of(failure: AgentFailure) -> FailureClass {
        match failure {
            AgentFailure::Refused
            | AgentFailure::NoRoute
            | AgentFailure::Dns
            | AgentFailure::NoDescriptors
            | AgentFailure::DestinationOverloaded
            | AgentFailure::TlsUntrusted
            | AgentFailure::Tls
            | AgentFailure::SpeaksNoTls => FailureClass::NotReached,
            AgentFailure::Timeout => FailureClass::Timeout,
            AgentFailure::Closed
            | AgentFailure::Truncated
            | AgentFailure::BadResponse
            | AgentFailure::SpeaksTls
            | AgentFailure::SpeaksHttp2
            | AgentFailure::SpeaksNoHttp2 => FailureClass::Broken,
            AgentFailure::Framing(_)
            | AgentFailure::NotTcp
            | AgentFailure::NotHttp
            | AgentFailure::PathOutside
            | AgentFailure::NoMatchingRule
            | AgentFailure::NoBackend
            | AgentFailure::InvalidDestination
            | AgentFailure::DestinationNotAllowed
            | AgentFailure::ResponseHeaders
            | AgentFailure::UnexpectedUpgrade
            | AgentFailure::ConnectionAuth
            | AgentFailure::Draining => FailureClass::Unrelated,
        }
    }

    /// Classifies a response from a tunnel or peer link by its headers. Returns `None` if the service itself responded:
    /// agents strip the error header from service responses.
    pub fn of_response(headers: &HeaderMap) -> Option<FailureClass> {
        let code = headers.get(ERROR)?;
        // Unknown codes from later versions do not count against the service.
        Some(AgentFailure::of(code.as_bytes()).map_or(FailureClass::Unrelated, FailureClass::of))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_response_is_classified_by_its_error_code() {
        let classify = |code: &'static str| {
            FailureClass::of_response(&HeaderMap::from_iter([(ERROR, HeaderValue::from_static(code))]))
        };
        assert_eq!(classify("service_refused"), Some(FailureClass::NotReached));
        assert_eq!(classify("service_timeout"), Some(FailureClass::Timeout));
        assert_eq!(classify("service_closed"), Some(FailureClass::Broken));
        assert_eq!(classify("bad_request"), Some(FailureClass::Unrelated));
        assert_eq!(classify("of_a_later_version"), Some(FailureClass::Unrelated));
        assert_eq!(FailureClass::of_response(&HeaderMap::new()), None);
    }
}
