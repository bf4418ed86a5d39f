//! Warnings about protections that are valid, but have no effect.

use piko_auth::AuthConfig;
use piko_plugin_host::PluginConfig;

/// Not an error, because the key may be in a variable that `config check` does not see.
pub(super) fn auth_without_key((port, auth): (&str, &AuthConfig)) -> Option<String> {
    let has_claims = !auth.issuer.is_empty() || !auth.audience.is_empty();
    let problem = "has no key, so its issuer and audience are not checked; set jwks.endpoint or a key";
    (has_claims && !auth.is_enabled()).then(|| format!("{port}.auth: {problem}"))
}

/// Patterns that no endpoint can match, such as an empty variable or a list in one item.
pub(super) fn plugin_patterns(plugins: &[PluginConfig]) -> impl Iterator<Item = String> {
    let is_malformed = |pattern: &&String| pattern.is_empty() || pattern.contains([',', ' ']);
    plugins.iter().enumerate().flat_map(move |(i, plugin)| {
        plugin.endpoints.iter().filter(is_malformed).map(move |pattern| {
            format!("plugins[{i}].endpoints: {pattern:?} matches no endpoint; write one pattern per item")
        })
    })
}
