//! Rate limit settings: `proxy.endpoints.NAME.rate_limit`.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use http::HeaderName;
use piko_units::{HumanDuration, Invalid};
use piko_wire::headers;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The longest time to remember a client. It keeps timestamps exact in 64 bits, and in the store's floating-point
/// numbers.
const MAX_PERIOD: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// A limit on the request rate. Each node counts on its own, unless `store.url` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RateLimitConfig {
    /// Sustained number of requests in each `per`. Further requests receive 429.
    pub requests: u32,
    /// The period that `requests` refers to, at most 366d.
    #[serde(default = "one_second")]
    pub per: HumanDuration,
    /// Number of requests that an idle client may send at once. Default: `requests`.
    #[serde(default)]
    pub burst: Option<u32>,
    /// What has its own limit: each client `address` (for IPv6, each /64), each authenticated `identity`, the whole
    /// `endpoint`, or each value of `{header: NAME}`. A request without the identity or header counts by address.
    #[serde(default)]
    pub by: RateLimitKey,
    /// Whether to reject requests over the limit. If false, they are only counted and logged.
    #[serde(default = "enforced")]
    pub enforce: bool,
}

fn one_second() -> HumanDuration {
    HumanDuration::secs(1)
}

fn enforced() -> bool {
    true
}

/// The property of a request that selects its counter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum RateLimitKey {
    /// The client's IPv4 address or IPv6 /64.
    #[default]
    Address,
    /// The authenticated user.
    Identity,
    /// One counter for all clients.
    Endpoint,
    /// The value of a request header.
    Header(String),
}

impl RateLimitConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        let invalid = |field: &str, message: &str| Err(Invalid::new(format!("{key}.{field}"), message));
        if self.requests == 0 {
            return invalid("requests", "must be at least 1; remove rate_limit to allow any rate");
        }
        if self.per.get().is_zero() || self.per.get() > MAX_PERIOD {
            return invalid("per", "must be more than 0 and at most 366d");
        }
        if self.burst == Some(0) {
            return invalid("burst", "must be at least 1, or no request would be allowed");
        }
        if self.burst > Some(self.requests) && self.refill_time() > MAX_PERIOD {
            return invalid("burst", "takes more than 366d to refill at this rate; lower it");
        }
        if let RateLimitKey::Header(name) = &self.by {
            let Ok(parsed) = HeaderName::try_from(name.as_str()) else {
                let message = format!("{name:?} is not a valid header name; use letters, digits and dashes");
                return invalid("by.header", &message);
            };
            if headers::is_not_forwarded(&parsed) || parsed.as_str().starts_with("x-piko-") {
                let message = format!("{name:?} is a hop-by-hop or internal header; use one like x-api-key");
                return invalid("by.header", &message);
            }
        }
        Ok(())
    }

    /// The time between two requests at the sustained rate.
    pub(crate) fn interval(&self) -> Duration {
        (self.per.get() / self.requests.max(1)).max(Duration::from_nanos(1))
    }

    /// The time in which a client regains its whole burst.
    pub(crate) fn refill_time(&self) -> Duration {
        self.interval().saturating_mul(self.burst.unwrap_or(self.requests))
    }
}

/// The `{header: NAME}` form. A derived enum would need the YAML tag `!header` instead.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ByHeader {
    header: String,
}

const NAMED_KEYS: &[&str] = &["address", "identity", "endpoint"];

impl Serialize for RateLimitKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            RateLimitKey::Address => serializer.serialize_str("address"),
            RateLimitKey::Identity => serializer.serialize_str("identity"),
            RateLimitKey::Endpoint => serializer.serialize_str("endpoint"),
            RateLimitKey::Header(name) => ByHeader { header: name.clone() }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for RateLimitKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(KeyVisitor)
    }
}

struct KeyVisitor;

impl<'de> Visitor<'de> for KeyVisitor {
    type Value = RateLimitKey;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("address, identity, endpoint or {header: NAME}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<RateLimitKey, E> {
        match text {
            "address" => Ok(RateLimitKey::Address),
            "identity" => Ok(RateLimitKey::Identity),
            "endpoint" => Ok(RateLimitKey::Endpoint),
            other => Err(E::custom(format_args!(
                "unknown value `{other}`; expected address, identity, endpoint or {{header: NAME}}"
            ))),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<RateLimitKey, A::Error> {
        ByHeader::deserialize(MapAccessDeserializer::new(map)).map(|by| RateLimitKey::Header(by.header))
    }
}

impl JsonSchema for RateLimitKey {
    fn schema_name() -> Cow<'static, str> {
        "RateLimitKey".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "oneOf": [
                { "type": "string", "enum": NAMED_KEYS },
                {
                    "type": "object",
                    "properties": { "header": { "type": "string" } },
                    "required": ["header"],
                    "additionalProperties": false
                }
            ]
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip() {
        for text in ["address\n", "identity\n", "endpoint\n", "header: x-api-key\n"] {
            let key: RateLimitKey = serde_yaml::from_str(text).unwrap();
            assert_eq!(serde_yaml::to_string(&key).unwrap(), text);
        }
        for text in ["header", "ip", "[address]", "{}", "{header: a, cookie: b}"] {
            assert!(serde_yaml::from_str::<RateLimitKey>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn invalid_values_name_their_key() {
        let check = |text: &str| serde_yaml::from_str::<RateLimitConfig>(text).unwrap().validate("r");
        assert_eq!(check("{requests: 7, per: 366d, by: {header: X-Key}}"), Ok(()));
        for (text, key) in [
            ("{requests: 0}", "r.requests"),
            ("{requests: 1, per: 0}", "r.per"),
            ("{requests: 1, per: 367d}", "r.per"),
            ("{requests: 1, burst: 0}", "r.burst"),
            ("{requests: 1, per: 1d, burst: 4000000000}", "r.burst"),
            ("{requests: 1, by: {header: 'a b'}}", "r.by.header"),
            ("{requests: 1, by: {header: x-piko-auth-user}}", "r.by.header"),
        ] {
            assert_eq!(check(text).unwrap_err().key, key, "{text}");
        }
    }
}
