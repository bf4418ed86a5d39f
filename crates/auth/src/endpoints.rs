//! The entries of the claim `piko.endpoints`.

use std::fmt;
use std::str::FromStr;

use piko_wire::{EndpointId, InvalidEndpoint};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The maximum number of entries that a message lists. A token may have thousands.
const MAX_LISTED: usize = 8;

/// One entry of `piko.endpoints`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(untagged, deny_unknown_fields)]
#[non_exhaustive]
pub enum EndpointGrant {
    /// An endpoint, or a wildcard (`*.s3`). Any other text grants nothing.
    Name(String),
    /// The names that start with a prefix. It is an object, which makes the token invalid for nodes up to 0.4.0 whatever
    /// their configuration, so no token that they accept has one.
    Prefix {
        /// The text before the asterisk, such as `dev-` for `dev-*`.
        prefix: String,
    },
}

impl EndpointGrant {
    /// Returns the entries in a token's claims, or none at all if any is malformed.
    pub fn all(claims: &Map<String, Value>) -> Vec<EndpointGrant> {
        let list = claims.get("piko").and_then(|piko| piko.get("endpoints"));
        list.and_then(|list| Vec::deserialize(list).ok()).unwrap_or_default()
    }

    /// Formats the first entries for a message.
    pub fn summary(grants: &[EndpointGrant]) -> String {
        let listed: Vec<_> = grants.iter().take(MAX_LISTED).map(ToString::to_string).collect();
        match grants.len() - listed.len() {
            0 => listed.join(", "),
            more => format!("{} and {more} more", listed.join(", ")),
        }
    }

    /// Whether the entry covers this endpoint.
    pub fn covers(&self, endpoint: &EndpointId) -> bool {
        match self {
            EndpointGrant::Name(name) => {
                name == endpoint.as_str() || endpoint.wildcards().any(|wildcard| wildcard == *name)
            }
            // The text after the prefix must have no dot, since `dev-a.s3` belongs to the holder of `*.s3`.
            EndpointGrant::Prefix { prefix } => {
                !endpoint.is_wildcard()
                    && endpoint.as_str().strip_prefix(prefix.as_str()).is_some_and(|rest| !rest.contains('.'))
            }
        }
    }
}

/// Parses `name`, `*.name` or `prefix*`.
impl FromStr for EndpointGrant {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        match text.strip_suffix('*').filter(|prefix| !prefix.contains('*')) {
            Some("") => Ok(EndpointGrant::Prefix { prefix: String::new() }),
            Some(prefix) => {
                prefix.parse::<EndpointId>().map(|_| EndpointGrant::Prefix { prefix: prefix.into() })
            }
            None => text.parse::<EndpointId>().map(|_| EndpointGrant::Name(text.into())),
        }
    }
}

impl fmt::Display for EndpointGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EndpointGrant::Name(name) if name.parse::<EndpointId>().is_ok() => f.write_str(name),
            EndpointGrant::Name(text) => write!(f, "{text:?} (not a name, so it matches nothing)"),
            EndpointGrant::Prefix { prefix } => write!(f, "{}*", prefix.escape_debug()),
        }
    }
}
