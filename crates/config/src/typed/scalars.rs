//! Interpretation of scalars by the type of their key, as Go's YAML decoder does it.

use serde_json::Value as Json;
use serde_yaml::Value;

use crate::input::yaml;
use crate::keys;

/// Keys whose default disables authentication or listens on all interfaces. Leaving their value out is an error.
const NO_IMPLICIT_DEFAULT: [&str; 9] = [
    "basic_auth",
    "bind_addr",
    "ecdsa_public_key",
    "endpoint",
    "hmac_secret_key",
    "public_key",
    "rsa_public_key",
    "secret",
    "sha256",
];

/// Reads `1001` as text, `"2"` as a number and `no` as false where the schema says so, and drops keys that have no value.
pub(crate) fn coerce(value: &mut Value, schema: &Json) {
    let takes = |kind| keys::takes(schema, kind);
    match value {
        Value::Mapping(fields) => {
            fields.retain(|name, value| {
                let name = name.as_str().unwrap_or_default();
                let schema = keys::field(schema, name);
                coerce(value, schema);
                NO_IMPLICIT_DEFAULT.contains(&name) || !means_default(value, schema)
            });
        }
        Value::Sequence(items) => {
            for item in items {
                coerce(item, &schema["items"]);
            }
        }
        Value::Null => {}
        Value::Number(number) if takes("integer") && !number.is_f64() => {}
        Value::String(text) if takes("integer") && !takes("string") => {
            if let Ok(number) = text.parse::<u64>() {
                *value = number.into();
            }
        }
        Value::String(_) if !takes("boolean") => {}
        _ => {
            let Some(text) = yaml::scalar_text(value) else { return };
            if let Some(flag) = boolean(&text)
                && takes("boolean")
            {
                *value = flag.into();
            } else if takes("string") && !(takes("integer") && value.is_bool()) {
                *value = text.into();
            } else if yaml::literal(value).is_some() {
                *value = serde_yaml::from_str(&text).unwrap_or_else(|_| text.into());
            }
        }
    }
}

fn means_default(value: &Value, schema: &Json) -> bool {
    let is_choice = schema["oneOf"].is_array() || schema["enum"].is_array();
    let is_scalar = ["string", "integer", "number", "boolean"].iter().any(|kind| keys::takes(schema, kind));
    match value {
        Value::Null => is_choice || is_scalar && !keys::takes(schema, "null"),
        Value::String(text) => is_choice && text.is_empty(),
        _ => false,
    }
}

/// A boolean of YAML 1.1.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// A boolean of a flag or a variable, which may also be written as Go's `strconv.ParseBool` reads it.
pub fn switch(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" => Some(true),
        "0" | "f" | "F" => Some(false),
        _ => boolean(text),
    }
}
