//! Session affinity settings: `proxy.endpoints.NAME.affinity`.

use http::HeaderName;
use piko_units::Invalid;
use piko_wire::headers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Session affinity, which routes all requests of a client to the same agent. Set exactly one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AffinityConfig {
    /// Identify clients by this cookie. A client without it receives a session cookie with a random value.
    pub cookie: Option<String>,
    /// Identify clients by this request header. Requests without it go to any agent.
    pub header: Option<String>,
    /// Identify clients by IP address, as resolved through `proxy.trusted_proxies`.
    pub client_ip: bool,
}

/// A validated [`AffinityConfig`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Affinity {
    /// Clients are identified by the cookie of this name.
    Cookie(String),
    /// Clients are identified by this request header.
    Header(HeaderName),
    /// Clients are identified by their IP address.
    ClientIp,
}

impl AffinityConfig {
    /// Validates the settings. `key` is their path in the file, and `underscores` is whether header names with
    /// underscores are forwarded.
    ///
    /// # Errors
    /// Returns an error unless exactly one method is set and its name is valid.
    pub fn checked(&self, key: &str, underscores: bool) -> Result<Affinity, Invalid> {
        let is_token = |name: &String| !name.is_empty() && name.bytes().all(is_token_byte);
        match (&self.cookie, &self.header, self.client_ip) {
            (Some(cookie), None, false) if is_token(cookie) => Ok(Affinity::Cookie(cookie.clone())),
            (Some(cookie), None, false) => Err(Invalid::new(
                format!("{key}.cookie"),
                format!("{cookie:?} is not a valid cookie name; use letters, digits and !#$%&'*+-.^_`|~"),
            )),
            (None, Some(header), false) => {
                let invalid = |why: &str| Invalid::new(format!("{key}.header"), format!("{header:?} {why}"));
                let name = HeaderName::try_from(header.as_str())
                    .map_err(|_| invalid("is not a valid header name; use letters, digits and dashes"))?;
                if headers::is_not_forwarded(&name) {
                    return Err(invalid("is a hop-by-hop or internal header"));
                }
                if header.contains('_') && !underscores {
                    return Err(invalid(
                        "contains an underscore, so proxy.http.underscore_headers removes it",
                    ));
                }
                Ok(Affinity::Header(name))
            }
            (None, None, true) => Ok(Affinity::ClientIp),
            (None, None, false) => Err(Invalid::new(key, "is empty; set cookie, header or client_ip: true")),
            _ => Err(Invalid::new(key, "has more than one of cookie, header and client_ip; set only one")),
        }
    }
}

/// Whether the byte is valid in a token (RFC 9110, section 5.6.2), such as a cookie name (RFC 6265, section 4.1.1).
fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn requires_exactly_one_valid_method() {
        let check = |text: &str| serde_yaml::from_str::<AffinityConfig>(text).unwrap().checked("a", false);
        assert_eq!(check("{cookie: piko}"), Ok(Affinity::Cookie("piko".into())));
        assert_eq!(check("{header: X-User}"), Ok(Affinity::Header(HeaderName::from_static("x-user"))));
        assert_eq!(check("{client_ip: true}"), Ok(Affinity::ClientIp));
        for (text, key) in [
            ("{}", "a"),
            ("{client_ip: false}", "a"),
            ("{cookie: c, header: h}", "a"),
            ("{cookie: c, client_ip: true}", "a"),
            ("{cookie: 'a b'}", "a.cookie"),
            ("{cookie: 'a=b'}", "a.cookie"),
            ("{cookie: ''}", "a.cookie"),
            ("{header: 'a b'}", "a.header"),
            ("{header: Connection}", "a.header"),
            ("{header: x-piko-endpoint}", "a.header"),
            ("{header: x_user}", "a.header"),
        ] {
            assert_eq!(check(text).unwrap_err().key, key, "{text}");
        }
        let config = AffinityConfig { header: Some("x_user".into()), ..AffinityConfig::default() };
        assert!(config.checked("a", true).is_ok());
    }
}
