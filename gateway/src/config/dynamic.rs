//! The `dynamic` section: policies and tenants from outside the file.

use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use super::ineffective::check_pattern;

/// A source of `proxy.endpoints`, `proxy.tenants` and `upstream.tenants`, in addition to the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DynamicConfig {
    /// The `http` or `https` URL of a YAML or JSON document to poll. Credentials in it are sent as basic auth.
    pub url: Secret,
    /// Keep the document in `store`, and accept changes from the admin API and `piko apply`.
    pub store: bool,
    /// File with a bearer token for `url`. Read for every request.
    pub token_file: Option<PathBuf>,
    /// Interval between polls. With `store`, a write reaches the other nodes at once.
    pub interval: HumanDuration,
    /// TLS for an `https` URL.
    pub tls: ClientTlsConfig,
    /// Endpoints or patterns that are not served without a dynamic entry, or an entry in the file that names them.
    #[schemars(example = ["*/*"])]
    pub required: Vec<String>,
    /// URL prefixes that dynamic entries may use in `forward_auth.url` and `jwks.endpoint`. Default: none.
    #[schemars(example = ["https://auth.example.com/"])]
    pub allowed_urls: Vec<String>,
    /// Endpoints or patterns that dynamic entries may use in `forward_auth.endpoint`, or route to although they
    /// belong to another tenant or the file makes them `internal`. Default: none.
    #[schemars(example = ["auth"])]
    pub allowed_endpoints: Vec<String>,
}

impl Default for DynamicConfig {
    fn default() -> Self {
        DynamicConfig {
            url: Secret::default(),
            store: false,
            token_file: None,
            interval: HumanDuration::secs(5),
            tls: ClientTlsConfig::default(),
            required: Vec::new(),
            allowed_urls: Vec::new(),
            allowed_endpoints: Vec::new(),
        }
    }
}

impl DynamicConfig {
    /// Returns whether a dynamic source is configured, either `url` or `store`.
    pub fn is_enabled(&self) -> bool {
        self.store || !self.url.is_empty()
    }

    /// Whether a dynamic entry may make the node call this URL.
    pub(crate) fn allows_url(&self, url: &str) -> bool {
        // Servers differ in whether an encoded slash or `..;` leaves a directory.
        let Some(url) = parse_url(url).filter(|url| !url.path().contains(['%', ';'])) else { return false };
        self.allowed_urls.iter().filter_map(|prefix| parse_url(prefix)).any(|prefix| {
            let rest = url.path().strip_prefix(prefix.path().trim_end_matches('/'));
            prefix.origin() == url.origin()
                && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        let invalid = |key: &str, message| Err(Invalid::new(format!("dynamic.{key}"), message));
        if self.store && !self.url.is_empty() {
            return invalid("store", "cannot be combined with dynamic.url; choose one source");
        }
        if !self.url.is_empty() && parse_url(self.url.expose()).is_none() {
            return invalid("url", "is not a valid URL; write it like https://control.example.com/piko");
        }
        if self.interval.get().is_zero() {
            return invalid("interval", "must be more than 0");
        }
        let is_prefix = |url: Url| url.query().is_none() && !url.as_str().contains('*');
        if let Some(i) = self.allowed_urls.iter().position(|url| !parse_url(url).is_some_and(is_prefix)) {
            return invalid(
                &format!("allowed_urls[{i}]"),
                "is not a URL prefix; write it like https://auth.example.com/",
            );
        }
        for (key, patterns) in [("required", &self.required), ("allowed_endpoints", &self.allowed_endpoints)]
        {
            for (i, pattern) in patterns.iter().enumerate() {
                check_pattern(&format!("dynamic.{key}[{i}]"), pattern)?;
            }
        }
        self.tls.validate("dynamic.tls")
    }

    /// An empty variable in place of the URL must not leave a node without its policies.
    pub(super) fn validate_complete(&self, has_store: bool) -> Result<(), Invalid> {
        if !self.is_enabled() && *self != DynamicConfig::default() {
            return Err(Invalid::new("dynamic", "has no source; set url or store, or remove the section"));
        }
        if self.store && !has_store {
            return Err(Invalid::new("dynamic.store", "needs store.url; see docs/operate/store.md"));
        }
        Ok(())
    }

    pub(super) fn warning(&self, has_data_dir: bool) -> Option<String> {
        let message = "dynamic: without data_dir, a node cannot start while the source is down, and a store that loses \
                       its data cannot be refilled after all nodes have restarted";
        (self.is_enabled() && !has_data_dir).then(|| message.to_owned())
    }
}

fn parse_url(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_must_be_under_an_allowed_prefix() {
        let config =
            DynamicConfig { allowed_urls: vec!["https://auth.example/keys".into()], ..Default::default() };
        for url in ["https://auth.example/keys", "https://AUTH.example:443/keys/acme.json?v=1"] {
            assert!(config.allows_url(url), "{url}");
        }
        for url in [
            "http://auth.example/keys",
            "https://auth.example:8443/keys",
            "https://auth.example.other.example/keys",
            "https://auth.example@other.example/keys",
            "https://auth.example/keys2",
            "https://auth.example/keys/../admin",
            "https://auth.example/keys/%2e%2e/admin",
            "https://auth.example/keys/..%2fadmin",
            "https://auth.example/keys/..;/admin",
            "file:///keys",
        ] {
            assert!(!config.allows_url(url), "{url}");
        }
    }
}
