//! Endpoint names, validated once and cheap to clone.

use std::borrow::Borrow;
use std::str::FromStr;
use std::sync::Arc;

/// Maximum length of an endpoint name, in bytes: two DNS labels.
pub const MAX_ENDPOINT_LEN: usize = 128;

/// Derives an endpoint name from a whole host, such as `www-example-org`. The host must be in lowercase ASCII. A name
/// that would be too long keeps its end, which tells sites apart.
pub fn endpoint_of_host(host: &str) -> String {
    let excess = host.chars().count().saturating_sub(MAX_ENDPOINT_LEN);
    host.chars().skip(excess).map(|char| if char == '.' { '-' } else { char }).collect()
}

/// A case-sensitive endpoint name: 1 to 128 bytes of `A-Z a-z 0-9 . _ ~ -` (RFC 3986 unreserved). A listener may use a
/// wildcard, `*.name`, which matches any name below `name` that has no listener of its own.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EndpointId(Arc<str>);

/// The reason an endpoint name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoint {
    /// The name is empty, or has nothing after `*.`.
    #[error("an endpoint name cannot be empty")]
    Empty,
    /// The name's length in bytes, which exceeds [`MAX_ENDPOINT_LEN`].
    #[error("an endpoint name has at most {MAX_ENDPOINT_LEN} bytes, this one has {0}")]
    TooLong(usize),
    /// A character that is not allowed.
    #[error(
        "an endpoint name has only letters, digits and . _ ~ - (with an optional *. wildcard prefix), not {0:?}"
    )]
    Character(char),
}

impl EndpointId {
    /// The name, including any `*.` prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the name is a wildcard.
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with("*.")
    }

    /// Returns the wildcards that match this name, longest first and one per dot: `*.b.c` and `*.c` for `a.b.c`.
    pub fn wildcards(&self) -> impl Iterator<Item = String> {
        self.0.match_indices('.').map(|(dot, _)| format!("*{}", &self.0[dot..]))
    }
}

impl FromStr for EndpointId {
    type Err = InvalidEndpoint;

    fn from_str(name: &str) -> Result<Self, InvalidEndpoint> {
        if name.is_empty() {
            return Err(InvalidEndpoint::Empty);
        }
        if name.len() > MAX_ENDPOINT_LEN {
            return Err(InvalidEndpoint::TooLong(name.len()));
        }
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '~' | '-');
        let name_itself = name.strip_prefix("*.").unwrap_or(name);
        if name_itself.is_empty() {
            return Err(InvalidEndpoint::Empty);
        }
        match name_itself.chars().find(|&c| !allowed(c)) {
            Some(c) => Err(InvalidEndpoint::Character(c)),
            None => Ok(EndpointId(name.into())),
        }
    }
}

crate::text::name!(EndpointId);

impl AsRef<str> for EndpointId {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for EndpointId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert_eq!("my-endpoint_1.a~".parse::<EndpointId>().unwrap().as_str(), "my-endpoint_1.a~");
        assert_eq!("".parse::<EndpointId>(), Err(InvalidEndpoint::Empty));
        assert_eq!("a/b".parse::<EndpointId>(), Err(InvalidEndpoint::Character('/')));
        assert_eq!("a".repeat(129).parse::<EndpointId>(), Err(InvalidEndpoint::TooLong(129)));
        assert_ne!("A".parse::<EndpointId>(), "a".parse::<EndpointId>());
    }

    #[test]
    fn a_wildcard_matches_all_subdomains() {
        let of = |name: &str| name.parse::<EndpointId>().unwrap().wildcards().collect::<Vec<_>>();
        assert!("*.s3".parse::<EndpointId>().unwrap().is_wildcard());
        assert!(!"s3".parse::<EndpointId>().unwrap().is_wildcard());
        assert_eq!(of("a.b.c"), ["*.b.c", "*.c"]);
        assert_eq!(of("*.b.c"), ["*.b.c", "*.c"]);
        assert_eq!(of("a"), [""; 0]);
        assert_eq!("*.".parse::<EndpointId>(), Err(InvalidEndpoint::Empty));
        for invalid in ["*", "a.*", "*a", "*.*.a", "**.a"] {
            assert_eq!(invalid.parse::<EndpointId>(), Err(InvalidEndpoint::Character('*')), "{invalid}");
        }
    }
}
