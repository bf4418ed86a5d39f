//! Removed keys, which are accepted and ignored.

use piko_units::ConfigSpec;
use serde_yaml::Value;

use crate::keys;

/// Takes removed keys out. Returns each one that was set, with its warning.
pub(crate) fn take<T: ConfigSpec>(root: &mut Value) -> Vec<(String, String)> {
    let mut warnings = Vec::new();
    for (key, hint) in T::REMOVED {
        let value = keys::take_pruning(root, key).unwrap_or_default();
        if !(value.is_null() || value == "" || value == false) {
            warnings.push(((*key).to_owned(), warning(hint)));
        }
    }
    warnings
}

pub(crate) fn warning(hint: &str) -> String {
    format!("was removed and has no effect; {hint}")
}
