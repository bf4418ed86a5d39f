//! The `store` section of a node's configuration.

use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::server::Server;

/// A node queries all of them at once.
const MAX_SENTINELS: usize = 16;

/// The shared store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StoreConfig {
    /// A Redis or Valkey server: `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://` for TLS. Empty: each node
    /// keeps this state in its own memory.
    pub url: Secret,
    /// URLs of Sentinels, in the form of `url`. If there are any, the host of `url` is the name of the primary that they
    /// monitor.
    pub sentinels: Vec<Secret>,
    /// TLS for `rediss://` URLs.
    pub tls: ClientTlsConfig,
    /// Timeout for one operation, including connecting.
    pub timeout: HumanDuration,
    /// Action while the store is unavailable: `deny` (requests that need it get 503) or `allow` (each node uses its own
    /// memory meanwhile).
    pub on_error: OnError,
    /// Prefix of all keys, so that clusters can share a server.
    pub prefix: String,
}

/// The action while the store is unavailable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnError {
    /// Fail the operation.
    #[default]
    Deny,
    /// Fall back to the node's memory.
    Allow,
}

impl Default for StoreConfig {
    fn default() -> Self {
        StoreConfig {
            url: Secret::default(),
            sentinels: Vec::new(),
            tls: ClientTlsConfig::default(),
            timeout: HumanDuration::secs(1),
            on_error: OnError::Deny,
            prefix: "piko".into(),
        }
    }
}

impl StoreConfig {
    /// Validates the section without connecting.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.timeout.get().is_zero() || self.timeout > HumanDuration::secs(10) {
            return Err(Invalid::new("store.timeout", "must be more than 0 and at most 10s"));
        }
        self.tls.validate("store.tls")?;
        self.servers().map(drop)
    }

    /// The server of `url`, and the Sentinels. `None` if no store is configured.
    pub(crate) fn servers(&self) -> Result<Option<(Server, Vec<Server>)>, Invalid> {
        let invalid = |key: &str, message: &str| Err(Invalid::new(key, message));
        if self.url.is_empty() {
            return match self.sentinels.is_empty() {
                true => Ok(None),
                false => {
                    invalid("store.sentinels", "needs store.url with the primary's name: redis://mymaster")
                }
            };
        }
        let server = Server::parse(&self.url).map_err(|message| Invalid::new("store.url", message))?;
        let parse = |(i, url)| {
            Server::parse(url).map_err(|message| Invalid::new(format!("store.sentinels[{i}]"), message))
        };
        let sentinels = self.sentinels.iter().enumerate().map(parse).collect::<Result<Vec<_>, _>>()?;
        if sentinels.len() > MAX_SENTINELS {
            return invalid("store.sentinels", &format!("list at most {MAX_SENTINELS}"));
        }
        if !sentinels.is_empty() && server.host().is_none() {
            return invalid("store.url", "with sentinels, expected the primary's name: redis://mymaster");
        }
        if self.tls != ClientTlsConfig::default() && !server.uses_tls {
            return invalid(
                "store.tls",
                "has no effect, so the connection would be in clear text; use rediss:// in store.url",
            );
        }
        Ok(Some((server, sentinels)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(url: &str, sentinels: &[&str], server_name: &str) -> Option<Invalid> {
        let secret = |text: &str| Secret::from(text.to_owned());
        let sentinels = sentinels.iter().copied().map(secret).collect();
        let tls = ClientTlsConfig { server_name: server_name.into(), ..ClientTlsConfig::default() };
        StoreConfig { url: secret(url), sentinels, tls, ..StoreConfig::default() }.validate().err()
    }

    #[test]
    fn errors_name_the_fix_and_quote_no_part_of_a_url() {
        for (url, hint) in [
            ("redis://host?ssl=true", "rediss://"),
            ("rediss://host#insecure", "store.tls"),
            ("redis://:hunter2/hunter2@host", "%2F"),
            ("redis://me:1/hunter2@host", "%2F"),
            ("redis://me:1?hunter2@host", "%2F"),
            ("http://:hunter2@host", "redis://"),
        ] {
            let found = error(url, &[], "").expect(url);
            assert!(found.message.contains(hint) && !found.message.contains("hunter2"), "{found:?}");
        }
        assert_eq!(error("redis://host", &[], "name").map(|e| e.key).as_deref(), Some("store.tls"));
        assert_eq!(error("", &["redis://a"], "").map(|e| e.key).as_deref(), Some("store.sentinels"));
        assert_eq!(
            error("redis://m", &["a:26379"], "").map(|e| e.key).as_deref(),
            Some("store.sentinels[0]")
        );
    }

    #[test]
    fn released_urls_are_accepted() {
        for url in ["valkeys://me:a%2Fb@[::1]:1/2?protocol=3", "redis://host/"] {
            assert_eq!(error(url, &[], ""), None, "{url}");
        }
        assert_eq!(error("redis+unix:///run/redis.sock?db=1&pass=x", &[], "").is_none(), cfg!(unix));
    }
}
