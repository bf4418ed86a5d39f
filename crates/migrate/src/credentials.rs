//! Header values that must not appear in the report.

use serde_yaml::{Mapping, Value};

/// Stands in for a credential where the snippet is displayed. A node refuses it.
const WITHHELD: &str = "${WITHHELD}";
/// Parts of the names of headers that hold credentials.
const CREDENTIALS: [&str; 8] = ["auth", "cookie", "key", "pass", "secret", "signature", "token", "verify"];

/// Replaces the values in `headers` of an endpoint that look like credentials. Returns whether there were any.
pub(crate) fn withhold(endpoint: &mut Value) -> bool {
    fn values(value: &mut Value) -> impl Iterator<Item = &mut Value> {
        value.as_mapping_mut().into_iter().flat_map(Mapping::values_mut)
    }
    let actions = endpoint.get_mut("headers").into_iter().flat_map(values).flat_map(values);
    let mut found = false;
    for (name, value) in actions.filter_map(Value::as_mapping_mut).flatten() {
        let name = name.as_str().unwrap_or_default();
        let text = value.as_str().unwrap_or_default();
        let is_random = |word: &str| word.len() >= 16 && word.contains(|c: char| c.is_ascii_digit());
        if CREDENTIALS.iter().any(|part| name.contains(part))
            || text.split(|c: char| !c.is_ascii_alphanumeric()).any(is_random)
        {
            *value = WITHHELD.into();
            found = true;
        }
    }
    found
}
