//! The state of a discovered object that is not served.

use std::fmt;

/// Why a discovered object is not served. Such an object still keeps its names from later listeners and from wildcards.
///
/// The object's keys may be invalid, and it may have no endpoint or address.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Closed {
    /// The object is invalid, unhealthy or stale. Its requests get 503.
    Unavailable(String),
    /// The object is expected back soon. It is not registered, so that nodes hold its requests for
    /// `proxy.endpoint_grace`.
    Restarting(String),
    /// The source has denied the object's endpoint and port. It is not registered, and keeps only its hosts.
    Denied(String),
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Closed::Unavailable(reason) | Closed::Restarting(reason) | Closed::Denied(reason)) = self;
        f.write_str(reason)
    }
}
