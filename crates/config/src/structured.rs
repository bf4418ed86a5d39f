//! Structured variables, such as `PIKO_PLUGINS`, which hold the YAML of a list or a map.

use piko_units::{ConfigSpec, Invalid, reference_in};
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::compat::switches;
use crate::empty::{is_guard, open_tenant_warning, sections_of_open_tenants};
use crate::error::ConfigError;
use crate::expand;
use crate::input::limits::Budget;
use crate::input::yaml;
use crate::keys::{self, Key, Shape};
use crate::lost_values;
use crate::references::MAX_REPORTED;
use crate::typed::scalars;

/// Reads a variable's YAML as it would be read in a file.
pub(crate) fn parse(key: &Key, text: &str) -> Result<Value, Invalid> {
    // Invalid YAML stays text, which the key's type rejects. An empty list could remove a plugin.
    let mut value = yaml::parse(text, &Budget::default()).unwrap_or_else(|_| text.into());
    yaml::merge(&mut value, &key.path)?;
    // Only the TLS section of a port causes warnings, and no structured variable has one.
    switches::translate(&mut value, &key.schema, &key.path, &mut Vec::new())?;
    lost_values::reject(&value, &key.schema, &key.path, text)?;
    scalars::coerce(&mut value, &key.schema);
    Ok(value)
}

/// Rejects a reference such as `${KEY}` in a guard. Call it if the file's references are expanded: the author then
/// expects the same here, and the text of the reference could become a password that anyone can guess.
pub(crate) fn check_references<T: ConfigSpec>() -> Result<(), ConfigError> {
    for variable in variables(&keys::of::<T>()) {
        for (key, reference) in variable.references() {
            if is_guard(&key) && expand::quotable(&reference).is_some() {
                let message = not_expanded(&key, &reference);
                return Err(ConfigError::Value { origin: variable.name, message });
            }
        }
    }
    Ok(())
}

/// Warns about what a template may have left in a variable: a reference, or no key for a tenant's clients.
pub(crate) fn warnings(keys: &[Key], config: &Json) -> Vec<String> {
    let open_sections = sections_of_open_tenants(config);
    let mut all = Vec::new();
    for variable in variables(keys) {
        for (key, reference) in variable.references() {
            all.push(format!("{}: {}", variable.name, not_expanded(&key, &reference)));
        }
        let written = |key: &str| keys::find(&variable.root, key);
        for section in &open_sections {
            all.extend(open_tenant_warning(section, written, |_| Some(variable.name.clone())));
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

/// A structured variable that is set.
struct Variable {
    name: String,
    /// The value, below the sections that a file would have around it.
    root: Value,
}

impl Variable {
    /// Returns the references in the variable's strings, each with its key.
    fn references(&self) -> Vec<(String, String)> {
        let json = serde_json::to_value(&self.root).unwrap_or_default();
        keys::scalars(&json, |_, value| reference_in(value.as_str()?).map(str::to_owned))
    }
}

/// Returns the structured variables of this environment.
fn variables(keys: &[Key]) -> Vec<Variable> {
    let mut all = Vec::new();
    for key in keys.iter().filter(|key| key.shape == Shape::Structs) {
        let name = keys::env(&key.path);
        let Ok(text) = std::env::var(&name) else { continue };
        // Loading reports an invalid variable.
        let Ok(value) = parse(key, &text) else { continue };
        let mut root = Value::Null;
        keys::put(&mut root, &key.path, value);
        all.push(Variable { name, root });
    }
    all
}
