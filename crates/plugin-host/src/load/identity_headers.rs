//! The headers in which the built-in plugins pass an identity to a service.
//!
//! As a guard, such a plugin replaces them in every request. As a method of `any_of`, it does not see the requests that
//! another method admits, so the node must remove the client's copies.

use http::HeaderName;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::builtin::{BUILTINS, Builtin};
use crate::config::PluginConfig;

const API_KEY_DEFAULT: &str = "x-tenant";
const INTROSPECT_DEFAULTS: [&str; 3] = ["x-auth-subject", "x-auth-scope", "x-auth-client-id"];

impl Builtin {
    /// The headers in which this plugin passes an identity on, if it has this configuration.
    pub fn identity_headers(&self, config: &PluginConfig) -> Vec<HeaderName> {
        let settings: Value =
            serde_json::from_str(&config.init_text().unwrap_or_default()).unwrap_or_default();
        let names = match (self.name, settings["headers"].as_object()) {
            ("api-key", _) => vec![settings["tenant_header"].as_str().unwrap_or(API_KEY_DEFAULT)],
            ("introspect", Some(headers)) => headers.keys().map(String::as_str).collect(),
            ("introspect", None) => INTROSPECT_DEFAULTS.to_vec(),
            _ => Vec::new(),
        };
        names.into_iter().filter_map(|name| name.parse().ok()).collect()
    }
}

/// The headers of the component with this digest, so that a built-in plugin is also recognized in a file.
pub(crate) fn of(digest: &str, config: &PluginConfig) -> Vec<HeaderName> {
    let builtin = BUILTINS.iter().find(|builtin| hex::encode(Sha256::digest(builtin.component)) == digest);
    builtin.map(|builtin| builtin.identity_headers(config)).unwrap_or_default()
}
