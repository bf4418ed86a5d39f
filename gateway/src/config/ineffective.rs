//! Guards that are well-formed but can have no effect. Each is an error, because it would leave something open.

use piko_auth::AuthConfig;
use piko_plugin_host::PluginConfig;
use piko_units::Invalid;
use piko_wire::EndpointKey;

/// Rejects an `auth` section that has requirements for tokens, but no key to verify any.
pub(super) fn check_auth(key: &str, auth: &AuthConfig) -> Result<(), Invalid> {
    let requirements = [
        ("issuer", !auth.issuer.is_empty()),
        ("audience", !auth.audience.is_empty()),
        ("jwks.token_file", auth.jwks.token_file.as_ref().is_some_and(|file| !file.as_os_str().is_empty())),
        ("jwks.tls.root_cas", auth.jwks.tls.root_cas.is_some()),
        ("jwks.tls.cert", auth.jwks.tls.cert.is_some()),
    ];
    match requirements.into_iter().find(|(_, is_set)| *is_set) {
        Some((name, _)) if !auth.is_enabled() => Err(Invalid::new(
            key,
            format!(
                "has no key, so its {name} has no effect; set jwks.endpoint, hmac_secret_key, rsa_public_key or \
                 ecdsa_public_key, or remove the section"
            ),
        )),
        _ => Ok(()),
    }
}

pub(super) fn check_plugin_patterns(plugins: &[PluginConfig]) -> Result<(), Invalid> {
    for (i, plugin) in plugins.iter().enumerate() {
        for (j, pattern) in plugin.endpoints.iter().enumerate() {
            check_pattern(&format!("plugins[{i}].endpoints[{j}]"), pattern)?;
        }
    }
    Ok(())
}

/// Rejects a pattern that no endpoint can match, such as a list in one item or a URL.
pub(super) fn check_pattern(key: &str, pattern: &str) -> Result<(), Invalid> {
    pattern.replace(['*', '?'], "x").parse::<EndpointKey>().map(drop).map_err(|reason| {
        let fix = "write one name or pattern per item, such as shop or acme/*";
        Invalid::new(key, format!("{pattern:?} matches no endpoint ({reason}); {fix}"))
    })
}
