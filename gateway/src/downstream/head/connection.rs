//! The state that the requests of an HTTP/1 connection share: its peer address, and an NTLM or Negotiate login (RFC
//! 4559, section 6).
//!
//! After the first request with such credentials, every request on the connection carries the connection's name and
//! goes to the same agent, which pins a service connection to it. HTTP/2 is excluded, because requests from many users
//! can share a connection.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use http::{HeaderMap, HeaderValue};
use piko_wire::ntlm::has_connection_auth;
use pingora_http::RequestHeader;

/// The state that all requests on an HTTP/1 client connection share.
#[derive(Default)]
pub(crate) struct Connection {
    /// The formatted peer address.
    address: OnceLock<HeaderValue>,
    /// The connection's name, which is assigned when a login starts. It is random, so it is unguessable and needs no
    /// coordination between nodes.
    name: OnceLock<HeaderValue>,
}

impl Connection {
    /// Names the connection if this request starts a login.
    fn observe(&self, request: &HeaderMap) {
        if self.name.get().is_none() && has_connection_auth(request) {
            self.name.get_or_init(|| {
                let name = format!("{:032x}", rand::random::<u128>());
                let mut name = HeaderValue::try_from(name).unwrap_or(HeaderValue::from_static(""));
                name.set_sensitive(true);
                name
            });
        }
    }

    /// Returns the peer address, formatted once per connection.
    pub(crate) fn address(&self, address: IpAddr) -> &HeaderValue {
        self.address.get_or_init(|| address_value(address))
    }

    /// Returns the connection's name, if a login has started.
    pub(crate) fn name(&self) -> Option<&HeaderValue> {
        self.name.get()
    }
}

pub(crate) fn address_value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an IP address is a valid header value")
}

/// Checks the request for a login and returns its connection. Returns `None` for HTTP/2.
pub(crate) fn observe_request(request: &RequestHeader) -> Option<Arc<Connection>> {
    let connection = request.extensions.get::<Arc<Connection>>()?;
    connection.observe(&request.headers);
    Some(connection.clone())
}

#[cfg(test)]
mod tests {
    use http::header;

    use super::*;

    #[test]
    fn connection_is_named_at_first_login() {
        let with = |value: &'static str| {
            HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(value))])
        };
        let one = Connection::default();
        let other = Connection::default();
        one.observe(&with("Basic YTpi"));
        assert_eq!(one.name(), None);
        one.observe(&with("NTLM TlRM"));
        let name = one.name().cloned();
        one.observe(&HeaderMap::new());
        one.observe(&with("Negotiate YII="));
        assert!(name.is_some() && one.name() == name.as_ref());
        other.observe(&with("NTLM TlRM"));
        assert_ne!(other.name(), one.name());
    }
}
