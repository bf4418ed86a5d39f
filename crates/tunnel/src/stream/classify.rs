//! What an agent's own answer (`x-piko-error`) says about the service behind it. What follows from each
//! failure is decided here, once.

use h2::Reason;
use http::HeaderMap;

use piko_wire::failure::Failure;
use piko_wire::headers::ERROR;

/// An error code in no registry: a node that does not know it takes it for a reset like any other (RFC 9113, section 7).
const TIMEOUT: u32 = 0x7069_6b6f;
/// The next ones.
const OVERLOAD: u32 = TIMEOUT + 1;
const TUNNEL_LOST: u32 = TIMEOUT + 2;

/// How a node resets a stream to another node when its service is late. That node, where the agent is, then judges the
/// service: it may have more patience itself, and could not tell this from a client that went away.
pub fn timeout_reason() -> Reason {
    Reason::from(TIMEOUT)
}

/// How a node refuses a stream of another node when the tunnels of its agents have as many requests as they may: it was
/// not begun, and its client may be told why.
pub fn overload_reason() -> Reason {
    Reason::from(OVERLOAD)
}

/// How a node resets a stream of another node when the tunnel to its agent broke before the answer began: the service may
/// have acted on the request, as where the tunnel to a node's own agent breaks.
pub fn tunnel_lost_reason() -> Reason {
    Reason::from(TUNNEL_LOST)
}

/// How much is known of a service when its agent answers instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureClass {
    /// No service got anything of the request: another upstream may take it, whatever its method.
    NotReached,
    /// The service did not answer in time. It may have acted on the request.
    Timeout,
    /// The service broke off, or what it said is no answer. It may have acted on the request.
    Broken,
    /// The service is not to blame.
    Unrelated,
}

impl FailureClass {
    /// By the failure that an agent answers.
    pub fn of(failure: Failure) -> FailureClass {
        match failure {
            Failure::Refused
            | Failure::NoRoute
            | Failure::Dns
            | Failure::NoDescriptors
            | Failure::TlsUntrusted
            | Failure::Tls
            | Failure::SpeaksNoTls => FailureClass::NotReached,
            Failure::Timeout => FailureClass::Timeout,
            Failure::Closed
            | Failure::Truncated
            | Failure::BadResponse
            | Failure::SpeaksTls
            | Failure::SpeaksHttp2
            | Failure::SpeaksNoHttp2 => FailureClass::Broken,
            Failure::Framing(_)
            | Failure::NotTcp
            | Failure::NotHttp
            | Failure::PathOutside
            | Failure::ResponseHeaders
            | Failure::UnexpectedUpgrade
            | Failure::ConnectionAuth => FailureClass::Unrelated,
        }
    }

    /// By the headers of an answer that came through a tunnel or a peer link. `None` where the service itself has
    /// answered: agents let none of its answers carry that header.
    pub fn of_response(headers: &HeaderMap) -> Option<FailureClass> {
        let code = headers.get(ERROR)?;
        // Codes of later versions blame nobody.
        Some(Failure::of(code.as_bytes()).map_or(FailureClass::Unrelated, FailureClass::of))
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
