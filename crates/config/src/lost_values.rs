//! Slips in the YAML that leave a key without its value, where the key would then be ignored without a word.
//!
//! `{cache-control: no-cache, no-store}` has the key `no-store`, and `secret: !abc` has a tag and no secret.

use piko_units::Invalid;
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::inline_secrets::holds_secret;
use crate::input::outline::{Name, Outline};
use crate::input::yaml::MERGE;
use crate::keys::{self, below};
use crate::messages::without_location;
use crate::stray_secrets::{NO_VALUE, looks_like_key};

/// YAML's tag for text, which on its own states that the text is empty.
const TEXT_TAG: &str = "!!str";
const TAG_OR_ANCHOR: &str = "text that begins with ! or & needs quotes";
const ESCAPED_NAME: &str = "has an empty key whose name is written with an escape; write the name plainly";

/// Rejects the first such slip in `value`, which is at `path`. The error quotes no value.
///
/// `value` must have been parsed from `text`, which shows that the text is within the input limits.
pub(crate) fn reject(value: &Value, schema: &Json, path: &str, text: &str) -> Result<(), Invalid> {
    // Most texts have no empty entry, and need not be parsed again.
    if !has_empty_entry(value) {
        return Ok(());
    }
    let outline = serde_yaml::from_str(text).map_err(|e| Invalid::new(path, without_location(&e)))?;
    check(&outline, schema, path, text)
}

fn has_empty_entry(value: &Value) -> bool {
    if let Some(items) = value.as_sequence() {
        return items.iter().any(has_empty_entry);
    }
    let Some(entries) = value.as_mapping() else { return false };
    entries.values().any(|entry| entry.is_null() || entry.as_str() == Some("") || has_empty_entry(entry))
}

fn check(outline: &Outline, schema: &Json, path: &str, text: &str) -> Result<(), Invalid> {
    match outline {
        Outline::Null | Outline::EmptyText | Outline::Scalar => {}
        Outline::Sequence(items) => {
            for (index, item) in items.iter().enumerate() {
                check(item, &schema["items"], &format!("{path}[{index}]"), text)?;
            }
        }
        Outline::Mapping(entries) => {
            for (name, entry) in entries {
                check_entry(name, entry, schema, path, text)?;
            }
        }
    }
    Ok(())
}

/// Checks an entry of the mapping at `path`, which has this schema.
fn check_entry(name: &Name, entry: &Outline, schema: &Json, path: &str, text: &str) -> Result<(), Invalid> {
    let is_empty = matches!(entry, Outline::Null | Outline::EmptyText);
    let rest = match name.rest_of(text) {
        Some(rest) => rest,
        // An escape hides where the value is written. No program escapes plain words, so these can be refused.
        None if is_empty && looks_like_key(name.as_str()) => return Err(Invalid::new(path, ESCAPED_NAME)),
        None => ":",
    };
    match (name.as_str(), entry) {
        (MERGE, Outline::Sequence(merged)) => {
            merged.iter().try_for_each(|one| check(one, schema, path, text))
        }
        (MERGE, merged) => check(merged, schema, path, text),
        (key, Outline::Null) => check_null(key, rest, schema, path),
        (key, Outline::EmptyText) => check_empty_text(&below(path, key), rest),
        (key, _) => check(entry, keys::field(schema, key), &below(path, key), text),
    }
}

/// Checks an entry without a value. `rest` is the text that follows its name.
fn check_null(name: &str, rest: &str, schema: &Json, path: &str) -> Result<(), Invalid> {
    // A section has no such schema. Its unknown keys are reported later, together with the known ones.
    let entry_schema = &schema["additionalProperties"];
    let is_map_entry = entry_schema.is_object() && !schema["properties"][name].is_object();
    let is_text_entry = is_map_entry && keys::takes(entry_schema, "string");
    let after_colon = rest.trim_start().strip_prefix(':');
    if (is_map_entry && name.contains(':')) || (is_text_entry && after_colon.is_none()) {
        return Err(Invalid::new(path, NO_VALUE));
    }

    let Some(word) = after_colon.and_then(lone_word) else { return Ok(()) };
    // A section keeps its anchor when all of its keys are commented out.
    let is_anchor = word.starts_with('&') && (is_text_entry || holds_secret(name));
    if is_anchor || word.starts_with('!') {
        return Err(Invalid::new(below(path, name), TAG_OR_ANCHOR));
    }
    Ok(())
}

/// Checks that a text is empty on purpose, since an empty key leaves a port open. `rest` follows the name of `key`.
fn check_empty_text(key: &str, rest: &str) -> Result<(), Invalid> {
    let word = first_word_of_value(rest).unwrap_or_default();
    if word.starts_with('!') && word != TEXT_TAG {
        return Err(Invalid::new(key, TAG_OR_ANCHOR));
    }
    // The parser reads `|#abc` as an empty block with a comment.
    if word.contains('#') {
        return Err(Invalid::new(key, "text that begins with a symbol needs quotes"));
    }
    Ok(())
}

/// The value at the start of `text`, if it is written as one word on that line.
fn lone_word(text: &str) -> Option<&str> {
    let value = text.split([',', '}', '#', '\r', '\n']).next()?.trim();
    if value.contains([' ', '\t']) { None } else { Some(value) }
}

/// The first word after a key's name that is not its colon, an anchor or a comment. It may be on a later line.
fn first_word_of_value(mut rest: &str) -> Option<&str> {
    loop {
        rest = rest.trim_start_matches([':', ' ', '\t', '\r', '\n']);
        if rest.starts_with('#') {
            (_, rest) = rest.split_once(['\r', '\n'])?;
        } else if rest.starts_with('&') {
            (_, rest) = rest.split_once(char::is_whitespace)?;
        } else {
            return rest.split([' ', '\t', '\r', '\n', ',', '}', ']']).next();
        }
    }
}
