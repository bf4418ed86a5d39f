//! The plugin's `config`, and helpers that parse and check its values.

use std::time::Duration;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _};
use serde_json::Value;

use crate::Result;

/// The plugin's `config` key. Tests create one with `Config::from(json!({...}))` or `Config::default()`.
#[derive(Default)]
pub struct Config(String);

impl Config {
    /// Returns the text as written, a YAML mapping as JSON, or an empty string if unset.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// Parses a YAML mapping; an unset `config` is an empty one. The error names the key but not the value, which
    /// may be a secret.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        let json: Value = serde_json::from_str(if self.0.is_empty() { "{}" } else { &self.0 })?;
        serde_path_to_error::deserialize(json).map_err(|error| describe_without_value(&error).into())
    }
}

/// Formats an error as `KEY: REASON`. Serde quotes the rejected value before ", expected", so that part is dropped,
/// unless it names an unknown key.
fn describe_without_value(error: &serde_path_to_error::Error<serde_json::Error>) -> String {
    let key = error.path().to_string();
    let reason = error.inner().to_string();
    let reason = match reason.rsplit_once(", expected ") {
        Some((given, wanted)) if !given.starts_with("unknown field") => format!("expected {wanted}"),
        _ => reason,
    };
    if key == "." { reason } else { format!("{key}: {reason}") }
}

impl From<String> for Config {
    fn from(text: String) -> Self {
        Config(text)
    }
}

impl From<&str> for Config {
    fn from(text: &str) -> Self {
        Config(text.to_owned())
    }
}

impl From<Value> for Config {
    fn from(mapping: Value) -> Self {
        Config(mapping.to_string())
    }
}

/// Deserializes a duration such as `500ms`, `30s`, `5m`, `1h` or `7d`. Use it as
/// `#[serde(deserialize_with = "config::duration")]`.
pub fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    // A value that is not a string gets the same error as a malformed one.
    let text = String::deserialize(deserializer).unwrap_or_default();
    parse_duration(&text).ok_or_else(|| D::Error::custom("expected a duration such as 30s or 5m"))
}

fn parse_duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, u64); 5] =
        [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    UNITS.iter().find_map(|&(unit, millis_per_unit)| {
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        count.checked_mul(millis_per_unit).map(Duration::from_millis)
    })
}

/// Checks that the value of `key` is an endpoint's name, optionally after `TENANT/`. Call it in `new`, so that a typo
/// rejects the configuration instead of failing requests.
pub fn check_endpoint(key: &str, name: &str) -> Result<()> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.~".contains(&b))
    };
    let is_endpoint = |name: &str| name.len() <= 128 && is_name(name.strip_prefix("*.").unwrap_or(name));
    let is_valid = match name.split_once('/') {
        Some((tenant, endpoint)) => tenant.len() <= 64 && is_name(tenant) && is_endpoint(endpoint),
        None => is_endpoint(name),
    };
    if is_valid {
        return Ok(());
    }
    Err(format!("{key}: {name:?} is not an endpoint name of up to 128 letters, digits and . _ ~ -").into())
}
