//! The secrets in entries. They are hidden in responses, and preserved when a client writes back what it has read.

use std::collections::{BTreeMap, BTreeSet};

use piko_units::Secret;
use serde::Serialize;
use serde_json::Value;

use super::document::{Document, Edits, canonical};

/// One key that a write changes. `before` or `after` is left out if the key is not set on that side.
#[derive(Debug, Serialize)]
pub(crate) struct KeyChange {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<Value>,
}

/// Returns an entry with its secrets hidden, as responses show it.
pub(crate) fn redacted(json: &str) -> Value {
    let mut entry = parse(json);
    visit(&mut entry, "", &mut |pointer, value| hide(pointer, value));
    entry
}

/// Replaces each redacted secret in `edits` with the one that `current` has at the same key.
///
/// # Errors
/// Returns an error if `current` has no matching secret there.
pub(crate) fn restore_secrets(edits: &mut Edits, current: &Document) -> Result<(), String> {
    for (key, json) in edits.iter_mut() {
        let Some(json) = json.as_mut().filter(|json| json.contains("***")) else { continue };
        let stored = current.get(key).map(|(_, json)| parse(json)).unwrap_or_default();
        let mut entry = parse(json);
        let mut unknown = None;
        visit(&mut entry, "", &mut |pointer, value| {
            let is_hidden = value.as_str().is_some_and(|text| text.contains("***"));
            let is_placeholder = is_secret(pointer) && *value == Secret::SHOWN;
            if !is_hidden || !(is_url(pointer) || is_placeholder) {
                return;
            }
            match stored.pointer(pointer).filter(|secret| shown(pointer, secret) == *value) {
                Some(secret) => value.clone_from(secret),
                None => unknown = Some(dotted(pointer)),
            }
        });
        if let Some(at) = unknown {
            return Err(format!("{key}: {at}: is redacted, and no value is stored there; write the value"));
        }
        *json = canonical(entry);
    }
    Ok(())
}

/// Returns the keys whose values differ between two versions of an entry, with secrets redacted.
pub(crate) fn diff(before: Option<&str>, after: Option<&str>) -> Vec<KeyChange> {
    let before = leaves(before);
    let after = leaves(after);
    let pointers: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let change = |pointer: &String| {
        let before = before.get(pointer).map(|value| shown(pointer, value));
        let after = after.get(pointer).map(|value| shown(pointer, value));
        KeyChange { key: dotted(pointer), before, after }
    };
    pointers.into_iter().filter(|pointer| before.get(*pointer) != after.get(*pointer)).map(change).collect()
}

/// Returns the leaves of an entry by their JSON pointers. A missing entry has none.
fn leaves(json: Option<&str>) -> BTreeMap<String, Value> {
    let mut entry = json.map(parse).unwrap_or_default();
    let mut values = BTreeMap::new();
    visit(&mut entry, "", &mut |pointer, value| {
        values.insert(pointer.to_owned(), value.take());
    });
    values.remove("");
    values
}

fn parse(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_default()
}

/// Calls `leaf` with the JSON pointer of each scalar, list of scalars and empty mapping.
fn visit(value: &mut Value, pointer: &str, leaf: &mut impl FnMut(&str, &mut Value)) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                visit(value, &format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1")), leaf);
            }
        }
        Value::Array(items) if items.iter().any(|item| item.is_object() || item.is_array()) => {
            for (i, item) in items.iter_mut().enumerate() {
                visit(item, &format!("{pointer}/{i}"), leaf);
            }
        }
        _ => leaf(pointer, value),
    }
}

/// Converts a JSON pointer such as `/routes/0/path` into the key `routes[0].path`.
fn dotted(pointer: &str) -> String {
    let part = |part: &str| match part.parse::<usize>() {
        Ok(index) => format!("[{index}]"),
        Err(_) => format!(".{}", part.replace("~1", "/").replace("~0", "~")),
    };
    pointer.split('/').skip(1).map(part).collect::<String>().trim_start_matches('.').to_owned()
}

fn shown(pointer: &str, value: &Value) -> Value {
    let mut value = value.clone();
    hide(pointer, &mut value);
    value
}

fn hide(pointer: &str, value: &mut Value) {
    if is_secret(pointer) && !(value.is_object() || value.is_boolean()) {
        *value = Secret::SHOWN.into();
    } else if is_url(pointer) {
        piko_config::redact_urls(value);
    }
}

/// Returns whether a key holds a secret. It goes by name rather than by type, since an invalid entry may have a secret
/// under a misspelled key. Request headers count too, because they often carry a service's credentials.
fn is_secret(pointer: &str) -> bool {
    let name = pointer.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let is_header = pointer.strip_prefix("/headers/request/").is_some_and(|rest| rest.contains('/'));
    let words = ["secret", "hmac", "password", "token", "authorization", "set-cookie", "key"];
    let has_secret_name = words.iter().any(|word| name.contains(word)) && !name.ends_with("public_key");
    is_header || has_secret_name
}

fn is_url(pointer: &str) -> bool {
    pointer.ends_with("/url") || pointer.ends_with("/jwks/endpoint")
}
