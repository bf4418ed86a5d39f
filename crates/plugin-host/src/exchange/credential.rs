//! The recognition of credentials among the values that a plugin adds to a request.

use crate::version::Version;

/// The endings of the names of headers and query parameters that carry credentials.
const NAME_ENDINGS: [&str; 16] = [
    "assertion",
    "auth",
    "authorization",
    "cookie",
    "credential",
    "credentials",
    "hmac",
    "jwt",
    "key",
    "pass",
    "password",
    "secret",
    "session",
    "sig",
    "signature",
    "token",
];
/// The beginnings of values that are credentials. The last is that of a JWT.
const VALUE_BEGINNINGS: [&str; 3] = ["Basic ", "Bearer ", "eyJ"];

/// Whether a header or a query parameter is a credential, by its name, by its form or by one of the plugin's `secrets`.
pub(super) fn is_credential(plugin: &Version, name: &str, value: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    NAME_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || VALUE_BEGINNINGS.iter().any(|beginning| value.starts_with(beginning.as_bytes()))
        || has_secret(plugin, value)
}

/// Whether the text contains one of the plugin's `secrets`.
pub(super) fn has_secret(plugin: &Version, text: &[u8]) -> bool {
    if plugin.config.secrets.is_empty() {
        return false;
    }
    let text = String::from_utf8_lossy(text);
    plugin.redact(&text) != text
}
