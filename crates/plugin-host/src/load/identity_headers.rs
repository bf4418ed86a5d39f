//! The headers in which the built-in plugins take a key from a client and pass an identity to a service.
//!
//! As a guard, such a plugin replaces them in every request. As a method of `any_of`, it does not edit the requests that
//! another method admits, so the node must remove the client's copies.

use http::HeaderName;
use http::header::AUTHORIZATION;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::builtin::{BUILTINS, Builtin};
use crate::config::PluginConfig;

const API_KEY_DEFAULT_KEY: &str = "x-api-key";
const API_KEY_DEFAULT_TENANT: &str = "x-tenant";
const INTROSPECT_DEFAULTS: [&str; 3] = ["x-auth-subject", "x-auth-scope", "x-auth-client-id"];

/// The headers that the node takes from the client wherever `any_of` names a plugin.
#[derive(Default)]
pub(crate) struct ReservedHeaders {
    pub(crate) all: Vec<HeaderName>,
    /// The header in `all` that carries the client's key, which the plugin itself must therefore still see.
    pub(crate) key: Option<HeaderName>,
}

impl ReservedHeaders {
    /// The headers of the component with this digest. Matching by digest recognizes a built-in plugin even when it is
    /// loaded from a file.
    pub(crate) fn of(digest: &str, config: &PluginConfig) -> ReservedHeaders {
        let builtin =
            BUILTINS.iter().find(|builtin| hex::encode(Sha256::digest(builtin.component)) == digest);
        let Some(builtin) = builtin else { return ReservedHeaders::default() };
        let key = builtin.key_header(config);
        let mut all = builtin.identity_headers(config);
        all.extend(key.clone());
        ReservedHeaders { all, key }
    }
}

impl Builtin {
    /// The headers in which this plugin passes an identity on, if it has this configuration.
    pub fn identity_headers(&self, config: &PluginConfig) -> Vec<HeaderName> {
        let settings = settings(config);
        let names = match (self.name, settings["headers"].as_object()) {
            ("api-key", _) => vec![settings["tenant_header"].as_str().unwrap_or(API_KEY_DEFAULT_TENANT)],
            ("introspect", Some(headers)) => headers.keys().map(String::as_str).collect(),
            ("introspect", None) => INTROSPECT_DEFAULTS.to_vec(),
            _ => Vec::new(),
        };
        names.into_iter().filter_map(|name| name.parse().ok()).collect()
    }

    /// The header in which this plugin takes a credential, unless it passes that on to the service.
    fn key_header(&self, config: &PluginConfig) -> Option<HeaderName> {
        let settings = settings(config);
        match self.name {
            "api-key" => settings["header"].as_str().unwrap_or(API_KEY_DEFAULT_KEY).parse().ok(),
            "introspect" if settings["forward_token"] == false => Some(AUTHORIZATION),
            _ => None,
        }
    }
}

fn settings(config: &PluginConfig) -> Value {
    serde_json::from_str(&config.init_text().unwrap_or_default()).unwrap_or_default()
}
