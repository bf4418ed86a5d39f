//! Output of `piko config print` and `piko config schema`.

use piko_units::ConfigSpec;
use serde_json::{Value as Json, json};

use crate::include;
use crate::keys::{self, Key, scalar};

/// Every key with its default and its comment, as YAML.
pub fn commented<T: ConfigSpec>() -> String {
    sections::<T>(|key| key.help.clone(), |key| scalar(&key.default, key.shape))
}

/// Renders all keys as nested YAML with the given comments and values.
pub(crate) fn sections<T: ConfigSpec>(
    comment: impl Fn(&Key) -> String,
    value: impl Fn(&Key) -> String,
) -> String {
    let mut out = String::new();
    let mut open: Vec<String> = Vec::new();
    for key in keys::of::<T>() {
        let parts: Vec<_> = key.path.split('.').collect();
        let (sections, name) = parts.split_at(parts.len() - 1);
        let shared = open.iter().zip(sections).take_while(|(a, b)| a == b).count();
        open.truncate(shared);
        for section in &sections[shared..] {
            if open.is_empty() && !out.is_empty() {
                out.push('\n');
            }
            out.push_str(&format!("{}{section}:\n", "  ".repeat(open.len())));
            open.push((*section).to_owned());
        }
        let indent = "  ".repeat(open.len());
        for line in comment(&key).lines() {
            out.push_str(format!("{indent}# {line}").trim_end());
            out.push('\n');
        }
        out.push_str(&format!("{indent}{}: {}\n", name.join("."), value(&key)));
    }
    out
}

/// The JSON Schema, for editors.
pub fn schema<T: ConfigSpec>() -> Json {
    let mut schema = schemars::schema_for!(T).to_value();
    schema["properties"][include::KEY] = json!({
        "description": "Files or directories to merge into this configuration, relative to this file.",
        "type": ["string", "array", "null"],
        "items": {"type": "string"},
    });
    schema
}
