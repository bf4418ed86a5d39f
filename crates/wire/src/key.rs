//! Routing keys: a tenant, a tenant's endpoint, and that endpoint with a protocol.
//!
//! Each has one text form, used in gossip, status, logs and plugins: `my-endpoint`, or `acme/my-endpoint` for a
//! tenant's endpoint. Gossip prefixes TCP listeners with `tcp:`. Names cannot contain `/` or `:`, so the forms are
//! unambiguous.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use http::{HeaderMap, HeaderName};

use crate::{EndpointId, InvalidEndpoint, Protocol};

/// The header in which a node tells an agent or another node which endpoint a stream is for.
pub const LISTENER: HeaderName = HeaderName::from_static("x-piko-listener");
/// The header with the tenant whose endpoint a stream is for. In a handshake, it names the tenant whose keys verify the
/// token.
pub const TENANT_ID: HeaderName = HeaderName::from_static("x-piko-tenant-id");

/// The separator after which, between nodes, a destination follows the endpoint in [`LISTENER`]. Earlier nodes cannot
/// parse such a value, so they fail the stream instead of sending it to a listener's fixed address.
pub(crate) const RELAY_SEPARATOR: char = '/';
/// Maximum length of a tenant ID, in bytes. Gossip repeats it in each of the tenant's endpoint names.
const MAX_TENANT_LEN: usize = 64;
/// The prefix of a TCP route's text form.
const TCP: &str = "tcp:";

/// A case-sensitive tenant ID: 1 to 64 bytes of `A-Z a-z 0-9 . _ ~ -`.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TenantId(Arc<str>);

/// The error for an invalid tenant ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a tenant id has 1 to {MAX_TENANT_LEN} letters, digits and . _ ~ -")]
pub struct InvalidTenant;

/// An endpoint of a tenant. The same name in two tenants is two endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EndpointKey {
    /// The owning tenant, or `None` for the unnamed default tenant.
    pub tenant: Option<TenantId>,
    /// The endpoint's name within the tenant.
    pub endpoint: EndpointId,
}

/// An endpoint and the kind of stream that it takes, as named in gossip. [`crate::RouteId`] also tells UDP from TCP.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RouteKey {
    /// The endpoint and its tenant.
    pub endpoint: EndpointKey,
    /// The kind of stream. HTTP requests go to HTTP listeners, and TCP connections to TCP listeners.
    pub protocol: Protocol,
}

impl TenantId {
    /// The ID as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TenantId {
    type Err = InvalidTenant;

    fn from_str(id: &str) -> Result<Self, InvalidTenant> {
        let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'~' | b'-');
        let valid = (1..=MAX_TENANT_LEN).contains(&id.len()) && id.bytes().all(allowed);
        if valid { Ok(TenantId(id.into())) } else { Err(InvalidTenant) }
    }
}

impl EndpointKey {
    /// Parses `tenant/endpoint`, or a bare `endpoint` as belonging to `tenant`.
    pub fn within(tenant: Option<&TenantId>, text: &str) -> Result<Self, InvalidEndpoint> {
        match text.split_once('/') {
            None => Ok(EndpointKey { tenant: tenant.cloned(), endpoint: text.parse()? }),
            Some((owner, name)) => {
                // If the prefix is not a valid tenant, the user probably meant an endpoint name, so report the slash.
                let owner = owner.parse().map_err(|InvalidTenant| InvalidEndpoint::Character('/'))?;
                Ok(EndpointKey { tenant: Some(owner), endpoint: name.parse()? })
            }
        }
    }

    /// Returns the route key for this endpoint and `protocol`.
    pub fn by(&self, protocol: Protocol) -> RouteKey {
        RouteKey { endpoint: self.clone(), protocol }
    }

    /// Returns the headers that identify this endpoint on a stream to an agent or another node.
    pub fn headers(&self) -> impl Iterator<Item = (HeaderName, &str)> {
        let tenant = self.tenant.as_ref().map(|tenant| (TENANT_ID, tenant.as_str()));
        std::iter::once((LISTENER, self.endpoint.as_str())).chain(tenant)
    }

    /// Parses the endpoint from the headers of a peer's stream. Returns `None` if they are missing or invalid.
    pub fn of_stream(headers: &HeaderMap) -> Option<Self> {
        let (name, _destination) = split_relayed(headers.get(LISTENER)?.to_str().ok()?);
        let endpoint = name.parse().ok()?;
        let tenant = match headers.get(TENANT_ID) {
            Some(id) => Some(id.to_str().ok()?.parse().ok()?),
            None => None,
        };
        Some(EndpointKey { tenant, endpoint })
    }
}

/// Splits the value of [`LISTENER`] into the endpoint and the destination.
pub(crate) fn split_relayed(listener: &str) -> (&str, Option<&str>) {
    listener.split_once(RELAY_SEPARATOR).map_or((listener, None), |(endpoint, rest)| (endpoint, Some(rest)))
}

impl RouteKey {
    /// Returns the key for the same endpoint with the other protocol.
    pub fn other_protocol(&self) -> RouteKey {
        self.endpoint.by(match self.protocol {
            Protocol::Http => Protocol::Tcp,
            Protocol::Tcp => Protocol::Http,
        })
    }

    /// The length of the text form, in bytes.
    pub fn text_len(&self) -> usize {
        let tenant = self.endpoint.tenant.as_ref().map_or(0, |tenant| tenant.as_str().len() + 1);
        let protocol = if self.protocol == Protocol::Tcp { TCP.len() } else { 0 };
        protocol + tenant + self.endpoint.endpoint.as_str().len()
    }
}

impl FromStr for EndpointKey {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        EndpointKey::within(None, text)
    }
}

impl FromStr for RouteKey {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let (text, protocol) = match text.strip_prefix(TCP) {
            Some(rest) => (rest, Protocol::Tcp),
            None => (text, Protocol::Http),
        };
        Ok(RouteKey { endpoint: text.parse()?, protocol })
    }
}

crate::text::name!(TenantId);
crate::text::serde_as_text!(RouteKey);

impl fmt::Display for EndpointKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.tenant {
            Some(tenant) => write!(f, "{tenant}/{}", self.endpoint),
            None => f.write_str(self.endpoint.as_str()),
        }
    }
}

impl fmt::Display for RouteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            Protocol::Tcp => write!(f, "{TCP}{}", self.endpoint),
            Protocol::Http => write!(f, "{}", self.endpoint),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn text_forms_round_trip_and_are_unambiguous() {
        for text in ["a", "acme/a", "tcp:a", "tcp:acme/a", "tcp"] {
            let key: RouteKey = text.parse().unwrap();
            assert_eq!((key.to_string().as_str(), key.text_len()), (text, text.len()));
        }
        for invalid in ["", "/a", "a/", "a/b/c", "udp:a", "tcp:", "tcp:tcp:a", "acme/tcp:a", "a b/c"] {
            assert!(invalid.parse::<RouteKey>().is_err(), "{invalid:?}");
        }
        for invalid in ["", "a/b", "a:b", "a b", &"a".repeat(65)] {
            assert_eq!(invalid.parse::<TenantId>(), Err(InvalidTenant), "{invalid:?}");
        }
    }

    #[test]
    fn a_bare_name_stays_in_the_tenant_it_is_read_in() {
        let acme: TenantId = "acme".parse().unwrap();
        assert_eq!(EndpointKey::within(Some(&acme), "a").unwrap().to_string(), "acme/a");
        assert_eq!(EndpointKey::within(Some(&acme), "other/a").unwrap().to_string(), "other/a");
        assert_ne!("a".parse::<EndpointKey>(), "acme/a".parse());
    }

    #[test]
    fn endpoint_key_round_trips_through_headers() {
        for text in ["a", "acme/a"] {
            let key: EndpointKey = text.parse().unwrap();
            let mut headers = HeaderMap::new();
            for (name, value) in key.headers() {
                headers.insert(name, value.parse().unwrap());
            }
            assert_eq!(EndpointKey::of_stream(&headers), Some(key));
        }
        let mut headers = HeaderMap::new();
        assert_eq!(EndpointKey::of_stream(&headers), None);
        headers.insert(LISTENER, "a".parse().unwrap());
        headers.insert(TENANT_ID, "no tenant".parse().unwrap());
        assert_eq!(EndpointKey::of_stream(&headers), None, "no fallback to the default tenant");
    }
}
