//! Slips in the YAML that leave a key without its value, where the key would then be ignored without a word.
//!
//! `{cache-control: no-cache, no-store}` has the key `no-store`, and `secret: !abc` has a tag and no secret.

use piko_units::Invalid;
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::inline_secrets::holds_secret;
use crate::input::outline::{Name, Outline};
use crate::input::placement::Placement;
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
        (key, Outline::Null) if is_stray_map_entry(key, rest, schema) => Err(Invalid::new(path, NO_VALUE)),
        (key, Outline::Null) => report(null_problem(key, rest, schema), key, schema, path, text),
        (key, Outline::EmptyText) => report(empty_text_problem(rest), key, schema, path, text),
        (key, _) => check(entry, keys::field(schema, key), &below(path, key), text),
    }
}

/// Turns the problem of an entry into an error, which names the entry unless it may be the rest of a secret.
fn report(problem: Option<&str>, name: &str, schema: &Json, path: &str, text: &str) -> Result<(), Invalid> {
    let Some(problem) = problem else { return Ok(()) };
    let is_known = schema["properties"][name].is_object();
    let is_key = match Placement::of(name, text) {
        Placement::LineStart => true,
        Placement::Apart => looks_like_key(name),
        Placement::Unclear => false,
    };
    if is_known || is_key {
        return Err(Invalid::new(below(path, name), problem));
    }
    Err(Invalid::new(path, problem))
}

/// The schema of an entry that the user has named, such as a header. The keys of a section have none.
fn map_entry_schema<'s>(name: &str, schema: &'s Json) -> Option<&'s Json> {
    let entry_schema = &schema["additionalProperties"];
    if entry_schema.is_object() && !schema["properties"][name].is_object() {
        return Some(entry_schema);
    }
    None
}

/// Whether a map's entry without a value is part of another entry. `rest` is the text that follows its name.
fn is_stray_map_entry(name: &str, rest: &str, schema: &Json) -> bool {
    // A section's unknown keys are reported later, together with the known ones.
    let Some(entry_schema) = map_entry_schema(name, schema) else { return false };
    let has_colon = rest.trim_start().starts_with(':');
    name.contains(':') || (keys::takes(entry_schema, "string") && !has_colon)
}

/// The slip that has left an entry without a value, if any. `rest` is the text that follows its name.
fn null_problem(name: &str, rest: &str, schema: &Json) -> Option<&'static str> {
    let word = lone_word(rest.trim_start().strip_prefix(':')?)?;
    let is_text_entry = map_entry_schema(name, schema).is_some_and(|entry| keys::takes(entry, "string"));
    // A section keeps its anchor when all of its keys are commented out.
    let is_anchor = word.starts_with('&') && (is_text_entry || holds_secret(name));
    if is_anchor || word.starts_with('!') {
        return Some(TAG_OR_ANCHOR);
    }
    None
}

/// The slip that has made a text empty, if any. An empty key leaves a port open. `rest` follows the entry's name.
fn empty_text_problem(rest: &str) -> Option<&'static str> {
    let word = first_word_of_value(rest)?;
    if word.starts_with('!') && word != TEXT_TAG {
        return Some(TAG_OR_ANCHOR);
    }
    // The parser reads `|#abc` as an empty block with a comment.
    if word.contains('#') {
        return Some("text that begins with a symbol needs quotes");
    }
    None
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
