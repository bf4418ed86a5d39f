//! Header edit settings: `proxy.endpoints.NAME.headers`.

use std::collections::{BTreeMap, HashSet};

use http::header::{self, HeaderName, HeaderValue};
use piko_units::{Invalid, Secret};
use piko_wire::headers::is_not_forwarded;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Changes to request and response headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HeadersConfig {
    /// Changes to requests, before the service receives them.
    pub request: HeaderEditsConfig,
    /// Changes to responses, before the client receives them.
    pub response: HeaderEditsConfig,
}

/// Header changes, applied in the order `remove`, `set`, `add`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HeaderEditsConfig {
    /// Headers to set, replacing all existing values. Values may be credentials, so status output redacts them.
    #[schemars(with = "BTreeMap<String, String>")]
    pub set: BTreeMap<String, Secret>,
    /// Headers to append, keeping existing values.
    #[schemars(with = "BTreeMap<String, String>")]
    pub add: BTreeMap<String, Secret>,
    /// Names of headers to remove.
    pub remove: Vec<String>,
}

impl HeadersConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        self.request.validate(&format!("{key}.request"))?;
        self.response.validate(&format!("{key}.response"))
    }
}

impl HeaderEditsConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        for (field, entries) in [("set", &self.set), ("add", &self.add)] {
            let mut seen = HashSet::new();
            for (name, value) in entries {
                let key = format!("{key}.{field}.{name}");
                check_name(&key, name)?;
                if !seen.insert(name.to_ascii_lowercase()) {
                    return Err(Invalid::new(key, "is listed twice; header names are case-insensitive"));
                }
                if HeaderValue::from_bytes(value.expose().as_bytes()).is_err() {
                    return Err(Invalid::new(key, "contains a line break or control character; remove it"));
                }
                // HTTP/2 treats such a value as malformed (RFC 9113, section 8.2.1).
                if value.expose().trim_ascii() != value.expose() {
                    return Err(Invalid::new(key, "starts or ends with whitespace; remove it"));
                }
            }
        }
        for (index, name) in self.remove.iter().enumerate() {
            check_name(&format!("{key}.remove[{index}]"), name)?;
        }
        Ok(())
    }
}

fn check_name(key: &str, name: &str) -> Result<(), Invalid> {
    let why = match HeaderName::try_from(name) {
        Err(_) => "is not a valid header name; use letters, digits and dashes",
        Ok(name) if name.as_str().starts_with("x-piko-") => {
            "is reserved for Piko; use a name without x-piko-"
        }
        Ok(name) if name == header::HOST => "cannot be edited here; set host_header on the agent's listener",
        Ok(name) if is_not_forwarded(&name) || name == header::TRAILER || name == header::EXPECT => {
            "is a framing or hop-by-hop header, which cannot be edited; remove this entry"
        }
        Ok(_) => return Ok(()),
    };
    Err(Invalid::new(key, format!("{name:?} {why}")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn parse(text: &str) -> HeaderEditsConfig {
        serde_yaml::from_str(text).unwrap()
    }

    #[test]
    fn reserved_names_and_invalid_values_are_rejected() {
        for name in
            ["Host", "content-length", "transfer-encoding", "connection", "te", "X-Piko-Auth-User", "a b"]
        {
            assert!(parse(&format!("{{set: {{{name}: v}}}}")).validate("h").is_err(), "{name}");
            assert!(parse(&format!("{{add: {{{name}: v}}}}")).validate("h").is_err(), "{name}");
            assert_eq!(parse(&format!("{{remove: [{name}]}}")).validate("h").unwrap_err().key, "h.remove[0]");
        }
        for text in [r#"{set: {a: "1\r\nb: 2"}}"#, "{set: {a: ' 1'}}", "{set: {A: 1, a: 2}}"] {
            assert_eq!(parse(text).validate("h").unwrap_err().key, "h.set.a", "{text}");
        }
    }

    #[test]
    fn values_are_redacted() {
        let config = parse("{set: {authorization: Bearer hunter2}}");
        assert_eq!(config.validate("h"), Ok(()));
        assert!(!format!("{config:?} {}", serde_json::to_string(&config).unwrap()).contains("hunter2"));
    }
}
