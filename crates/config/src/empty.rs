//! Empty variables and flags that would disable a guard. Compose and shell scripts pass an unset variable on as empty.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use serde_yaml::{Mapping, Value};

use crate::error::ConfigError;
use crate::input::yaml;
use crate::keys::{self, Key, Shape};

/// Keys under `PORT.auth` that enable token authentication.
pub(crate) const AUTH_KEYS: [&str; 4] =
    ["hmac_secret_key", "rsa_public_key", "ecdsa_public_key", "jwks.endpoint"];

/// Keys and sections in which an empty value can remove a restriction.
const GUARDS: [&str; 16] = [
    "access",
    "allow_ips",
    "auth",
    "bandwidth",
    "basic_auth",
    "bind_addr",
    "bind_ip",
    "certificates",
    "dynamic",
    "logins",
    "max_body",
    "plugins",
    "rate_limit",
    "routes",
    "tenants",
    "tls",
];

/// Whether an empty value of this key can remove a restriction.
pub(crate) fn is_guard(key: &str) -> bool {
    // The text of a fixed response restricts nothing.
    key.split(['.', '[']).any(|part| GUARDS.contains(&part)) && !key.contains(".respond.")
}

/// A key that a flag or a variable sets to an empty value.
pub(crate) struct EmptyOverride {
    pub(crate) key: Key,
    /// The flag or variable, as it was spelled.
    pub(crate) origin: String,
    /// Whether a lower layer had a value.
    pub(crate) replaces_value: bool,
}

/// Whether a key has a value other than empty text, an empty list or an empty mapping.
pub(crate) fn has_value(root: &Value, key: &str) -> bool {
    match keys::lookup(root, key) {
        None | Some(Value::Null) => false,
        Some(Value::Sequence(items)) => !items.is_empty(),
        Some(Value::Mapping(fields)) => !fields.is_empty(),
        Some(scalar) => yaml::scalar_text(scalar).is_some_and(|text| !text.trim().is_empty()),
    }
}

/// The port or tenant that `key` holds a token key for: `proxy` for `proxy.auth.hmac_secret_key`.
pub(crate) fn token_key_owner(key: &str) -> Option<&str> {
    let (owner, name) = key.rsplit_once(".auth.")?;
    AUTH_KEYS.contains(&name).then_some(owner)
}

/// The port that `key` holds a token key for, if that port requires no token.
pub(crate) fn open_port<'k>(root: &Value, key: &'k str) -> Option<&'k str> {
    let port = token_key_owner(key)?;
    let has_key = keys::lookup(root, &format!("{port}.auth")).is_some_and(has_token_key);
    // With tenants, only their keys verify agents.
    let has_tenants = port == "upstream" && has_value(root, "upstream.tenants");
    (!has_key && !has_tenants).then_some(port)
}

/// Returns the `auth` sections of the tenants whose clients need no token, since neither they nor the proxy port have a
/// key.
pub(crate) fn sections_of_open_tenants(config: &Json) -> BTreeSet<String> {
    let proxy = &config["proxy"];
    let mut all = BTreeSet::new();
    let has_key = |owner: &Json| has_token_key(&serde_yaml::to_value(&owner["auth"]).unwrap_or_default());
    if has_key(proxy) {
        return all;
    }
    for (id, tenant) in proxy["tenants"].as_object().into_iter().flatten() {
        if !has_key(tenant) {
            all.insert(format!("proxy.tenants.{id}.auth"));
        }
    }
    all
}

/// Whether an `auth` section enables token authentication.
fn has_token_key(auth: &Value) -> bool {
    AUTH_KEYS.iter().any(|name| has_value(auth, name))
}

/// Returns the warning for one of the [`sections_of_open_tenants`], unless it is written as `{}`, which is deliberate.
/// `written` returns the value of a key as the user wrote it, and `origin_of` returns where that was.
pub(crate) fn open_tenant_warning<'v>(
    section: &str,
    written: impl Fn(&str) -> Option<&'v Value>,
    origin_of: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    const EFFECT: &str = "so the tenant's clients do not need a token";
    let token_keys = AUTH_KEYS.map(|name| keys::below(section, name));
    if let Some(key) = token_keys.iter().find(|key| written(key).is_some()) {
        return Some(format!("{key}: is empty ({}), {EFFECT}", origin_of(key)?));
    }
    if written(section)?.as_mapping().is_some_and(Mapping::is_empty) {
        return None;
    }
    Some(format!("{section}: has no key ({}), {EFFECT}; set one, or remove the section", origin_of(section)?))
}

/// Rejects the first override that disables a guard. `root` has all layers applied. An empty value that replaces
/// nothing is allowed, since it is a released way to spell the default.
pub(crate) fn check(root: &Value, overrides: &[EmptyOverride]) -> Result<(), ConfigError> {
    for EmptyOverride { key, origin, replaces_value } in overrides {
        let path = &key.path;
        let is_token_key = token_key_owner(path).is_some();
        let message = match open_port(root, path) {
            Some(port) if *replaces_value => {
                format!("is empty, so the {port} port would not require a token; set a key, or unset it")
            }
            // One kind of key may be replaced by another.
            _ if is_token_key || !replaces_value || has_value(root, path) => continue,
            _ if key.shape == Shape::Structs => {
                let none = &key.default;
                format!(
                    "is empty, which would remove the file's `{path}`; unset it, or set it to {none} for no entries"
                )
            }
            _ if is_guard(path) => {
                format!("is empty, which would clear `{path}`; give it a value, or unset it")
            }
            _ => continue,
        };
        return Err(ConfigError::Value { origin: origin.clone(), message });
    }
    Ok(())
}
