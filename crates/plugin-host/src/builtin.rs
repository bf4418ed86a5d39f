//! Plugins embedded in the binary, which `path: builtin:NAME` selects.

use std::path::Path;

/// A path that starts with `builtin:` but names no built-in plugin.
#[derive(Debug, thiserror::Error)]
#[error("is not a built-in plugin; expected one of: {}", names())]
pub struct UnknownBuiltin;

/// A plugin embedded in the binary.
pub struct Builtin {
    /// The name after `builtin:`.
    pub name: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// An example `config` value, as YAML.
    pub example: &'static str,
    pub(crate) component: &'static [u8],
}

macro_rules! builtin {
    ($name:literal, $summary:literal, $example:literal) => {
        Builtin {
            name: $name,
            summary: $summary,
            example: $example,
            component: include_bytes!(concat!("../../../plugins/dist/", $name, ".wasm")),
        }
    };
}

/// All built-in plugins, sorted by name.
pub static BUILTINS: [Builtin; 12] = [
    builtin!("admission", "Asks the backend `policy` whether an agent may listen", "{opa: true}"),
    builtin!(
        "api-key",
        "Authenticates requests by API key and sets a tenant header",
        "{keys: [{key: change-me, tenant: acme}]}"
    ),
    builtin!(
        "body-router",
        "Routes by a field of a JSON body",
        "{field: model, routes: {llama: gpu, gpt-*: openai}}"
    ),
    builtin!(
        "canary",
        "Splits an endpoint's traffic by weight",
        "{endpoint: app, to: [{endpoint: app-v1, weight: 90}, {endpoint: app-v2, weight: 10}]}"
    ),
    builtin!("introspect", "Verifies OAuth tokens with the backend `idp`", "{scopes: [read], cache_ttl: 1m}"),
    builtin!(
        "lookup",
        "Routes to the endpoint that the backend `api` names",
        "{key: subdomain, path: \"/customers/{key}\"}"
    ),
    builtin!("maintenance", "Responds to every request with 503 and a page", "Back at noon."),
    builtin!(
        "path-router",
        "Routes by host and path, and strips path prefixes",
        "{routes: [{path: /api, endpoint: api}], default: web}"
    ),
    builtin!("rate-limit", "Limits each client with a per-node token bucket", "{rate: 10, burst: 20}"),
    builtin!("share-link", "Admits browsers by expiring links, signed with the secret `key`", "{}"),
    builtin!(
        "signed-url",
        "Accepts only unexpired URLs signed with HMAC-SHA256",
        "{secrets: [at-least-sixteen-bytes]}"
    ),
    builtin!(
        "webhook-signature",
        "Verifies GitHub, Stripe, Slack or standard webhooks with the secret `signing_key`",
        "{provider: github}"
    ),
];

impl Builtin {
    /// Resolves a plugin path. Returns `None` if the path names a file.
    ///
    /// # Errors
    /// If the path starts with `builtin:` but no such plugin exists.
    pub fn find(path: &Path) -> Result<Option<&'static Builtin>, UnknownBuiltin> {
        let Some(name) = path.to_str().and_then(|path| path.strip_prefix("builtin:")) else {
            return Ok(None);
        };
        BUILTINS.iter().find(|builtin| builtin.name == name).map(Some).ok_or(UnknownBuiltin)
    }
}

fn names() -> String {
    BUILTINS.iter().map(|builtin| builtin.name).collect::<Vec<_>>().join(", ")
}
