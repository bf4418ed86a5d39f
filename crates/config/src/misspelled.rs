//! Misspelled variables for token keys. Ignoring one, like any other unknown variable, would leave its port open.

use piko_units::ConfigSpec;
use serde_yaml::Value;

use crate::empty::open_port;
use crate::error::ConfigError;
use crate::inline_secrets::no_file_hint;
use crate::keys;
use crate::variables::variables;

/// Maximum edit distance of a typo.
const MAX_TYPOS: usize = 2;

/// Rejects an unknown variable that resembles a key of a port that has none. `root` has all layers applied.
pub(crate) fn check<T: ConfigSpec>(root: &Value) -> Result<(), ConfigError> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut unknown: Vec<_> = names.filter(|name| name.starts_with("PIKO_")).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    let known = variables::<T>();
    unknown.retain(|name| !known.contains(name));
    for key in keys::of::<T>() {
        let Some(port) = open_port(root, &key.path) else { continue };
        let expected = keys::env(&key.path);
        // Up to the kind of key: `PIKO_PROXY_AUTH_HMAC`.
        let stem = expected.split('_').take(4).collect::<Vec<_>>().join("_");
        let resembles =
            |name: &&String| name.starts_with(&stem) || strsim::levenshtein(name, &expected) <= MAX_TYPOS;
        if let Some(name) = unknown.iter().find(resembles) {
            let hint = no_file_hint(name, &expected).unwrap_or_else(|| format!("did you mean {expected}?"));
            let message = format!("unknown variable, and the {port} port would not require a token; {hint}");
            return Err(ConfigError::Value { origin: name.clone(), message });
        }
    }
    Ok(())
}
