//! Structured variables, such as `PIKO_PLUGINS`, which hold the YAML of a list or a map.

use piko_units::{ConfigSpec, Invalid, reference_in};
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::compat::switches;
use crate::empty::{is_guard, keys_of_open_tenants, open_tenant_warning};
use crate::error::ConfigError;
use crate::expand;
use crate::input::limits::Budget;
use crate::input::yaml;
use crate::keys::{self, Key, Shape};
use crate::references::MAX_REPORTED;
use crate::typed::scalars;

/// Reads a variable's YAML as it would be read in a file.
pub(crate) fn parse(key: &Key, text: &str) -> Result<Value, Invalid> {
    // Invalid YAML stays text, which the key's type rejects. An empty list could remove a plugin.
    let mut value = yaml::parse(text, &Budget::default()).unwrap_or_else(|_| text.into());
    yaml::merge(&mut value, &key.path)?;
    // Only the TLS section of a port causes warnings, and no structured variable has one.
    switches::translate(&mut value, &key.schema, &key.path, &mut Vec::new())?;
    scalars::coerce(&mut value, &key.schema);
    Ok(value)
}

/// Rejects a reference such as `${KEY}` in a guard. Call it if the file's references are expanded: the author then
/// expects the same here, and the text of the reference could become a password that anyone can guess.
pub(crate) fn check_references<T: ConfigSpec>() -> Result<(), ConfigError> {
    for entry in entries(&keys::of::<T>()) {
        let Some(reference) = reference_in(&entry.text) else { continue };
        if is_guard(&entry.key) && expand::quotable(reference).is_some() {
            let message = not_expanded(&entry.key, reference);
            return Err(ConfigError::Value { origin: entry.variable, message });
        }
    }
    Ok(())
}

/// Warns about what a template may have left in a variable: a reference, or an empty key for a tenant's clients.
pub(crate) fn warnings(keys: &[Key], config: &Json) -> Vec<String> {
    let open_keys = keys_of_open_tenants(config);
    let mut all = Vec::new();
    for Entry { variable, key, text } in entries(keys) {
        if let Some(reference) = reference_in(&text) {
            all.push(format!("{variable}: {}", not_expanded(&key, reference)));
        }
        if open_keys.contains(&key) {
            all.push(open_tenant_warning(&key, &variable));
        }
    }
    all.truncate(MAX_REPORTED);
    all
}

fn not_expanded(key: &str, reference: &str) -> String {
    format!(
        "{key}: {} is not expanded in a variable; write its value there, or use the file",
        expand::shown(reference)
    )
}

/// A string in a structured variable.
struct Entry {
    variable: String,
    key: String,
    text: String,
}

/// Returns the strings in the structured variables of this environment.
fn entries(keys: &[Key]) -> Vec<Entry> {
    let mut all = Vec::new();
    for key in keys.iter().filter(|key| key.shape == Shape::Structs) {
        let variable = keys::env(&key.path);
        let Ok(text) = std::env::var(&variable) else { continue };
        // Loading reports an invalid variable.
        let Ok(value) = parse(key, &text) else { continue };
        let mut root = Value::Null;
        keys::put(&mut root, &key.path, value);
        let json = serde_json::to_value(root).unwrap_or_default();
        for (key, text) in keys::strings(&json, &|_, _| true) {
            all.push(Entry { variable: variable.clone(), key, text: text.to_owned() });
        }
    }
    all
}
