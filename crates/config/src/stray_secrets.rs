//! Secrets that a slip in the YAML has turned into keys, which an error about such a key must not name.
//!
//! In `{secret: a,b}`, the key `b` is the rest of the secret, and in `{secret=a}` the key holds all of it.

use piko_units::Invalid;
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::inline_secrets::holds_secret;
use crate::input::placement::Placement;
use crate::keys::{self, below};
use crate::line_index::{LineIndex, Position};
use crate::messages::{self, UnknownKey};
use crate::typed::deserialize::TypeError;

const QUOTE_HINT: &str = "inside {…}, a value with a comma needs quotes";
/// The problem of a mapping with an entry that is only a key.
pub(crate) const NO_VALUE: &str = "has a key without a value; a colon needs a space after it, and inside {…}, a value with a comma needs quotes";
/// The characters that people write between a key and its value.
const SEPARATORS: [char; 4] = [':', '=', ' ', '\t'];

/// A key that a mapping has twice.
pub(crate) struct DuplicateKey {
    pub(crate) key: String,
    /// The position of the second one, if it starts a line. The parser only reports where the mapping begins.
    pub(crate) position: Option<Position>,
    /// The error to report if the name may be part of a secret.
    pub(crate) redacted: Option<Invalid>,
}

impl DuplicateKey {
    /// Returns the key, if the parser's `message` about `text` reports one.
    pub(crate) fn of(message: &str, text: &str) -> Option<DuplicateKey> {
        let (section, name) = messages::duplicate_key(message)?;
        let key = below(section, name);
        let position = LineIndex::of(text).duplicate(&key);
        Some(DuplicateKey { key, position, redacted: redact_duplicate(section, name, text) })
    }
}

/// Rewrites a type error in `root` for users, without naming a key that may be part of a secret.
pub(crate) fn describe_type_error(
    error: &TypeError,
    schema: &Json,
    root: &Value,
    text: Option<&str>,
) -> Invalid {
    let invalid = messages::invalid_in(schema, error);
    let Some(unknown) = messages::unknown_key(error) else { return invalid };
    redact_unknown(&invalid.key, &unknown, root, text).unwrap_or(invalid)
}

/// Returns another error for an unknown key, if its name may be part of a secret.
///
/// `key` is the whole path in `root`. `text` is the source of `root`, which a stored entry does not have.
pub(crate) fn redact_unknown(
    key: &str,
    unknown: &UnknownKey,
    root: &Value,
    text: Option<&str>,
) -> Option<Invalid> {
    let name = unknown.name.as_str();
    let section = key.strip_suffix(name)?.trim_end_matches('.');
    if let Some((secret_key, problem)) = joined_secret(name) {
        return Some(Invalid::new(below(section, secret_key), problem));
    }
    let placement = text.map(|text| Placement::of(name, text));
    // No value reaches into a key that starts a line of its own.
    if placement == Some(Placement::LineStart) {
        return None;
    }
    let mapping = if section.is_empty() { root } else { keys::find(root, section).unwrap_or(&Value::Null) };
    let is_typo = unknown.has_suggestion && !name.contains(SEPARATORS);
    let is_beside_secret = has_secret(mapping);
    let has_value = mapping.get(name).is_some_and(|value| !value.is_null());
    // Without the source, an entry `a:` looks like `{a}`, and is far more common.
    let is_empty_setting = text.is_none() && looks_like_key(name);
    if !has_value && (is_beside_secret || !(is_typo || is_empty_setting)) {
        return Some(Invalid::new(section, NO_VALUE));
    }
    let is_plain_key = looks_like_key(name) && placement != Some(Placement::Unclear);
    if is_beside_secret && !is_typo && !is_plain_key {
        let problem = format!("has an unknown key, which may be the rest of a secret; {QUOTE_HINT}");
        return Some(Invalid::new(section, problem));
    }
    None
}

/// Returns another error for a key that `text` has twice, if its name may be part of a secret.
///
/// Such a text has no tree, so the name is shown only if the text has it where people write keys.
fn redact_duplicate(section: &str, name: &str, text: &str) -> Option<Invalid> {
    if Placement::of(name, text) != Placement::Unclear {
        return None;
    }
    Some(Invalid::new(section, format!("has a key that is written twice; {QUOTE_HINT}")))
}

/// Splits the key off a name such as `secret=a`, and describes the slip.
fn joined_secret(name: &str) -> Option<(&str, &'static str)> {
    let (key, _) = name.split_once(SEPARATORS)?;
    if !holds_secret(key) {
        return None;
    }
    if name[key.len()..].starts_with(':') {
        return Some((key, "needs a space after its colon"));
    }
    Some((key, "needs a colon and a space before its value"))
}

/// Whether a mapping has a secret, or a URL, which can contain one.
fn has_secret(mapping: &Value) -> bool {
    let mut entries = mapping.as_mapping().into_iter().flatten();
    entries.any(|(key, value)| {
        key.as_str().is_some_and(holds_secret) || value.as_str().is_some_and(|text| text.contains("://"))
    })
}

/// Whether the name is made of words, which a generated secret hardly is.
pub(crate) fn looks_like_key(name: &str) -> bool {
    name.chars().all(|character| character.is_ascii_alphabetic() || matches!(character, '_' | '-'))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn is_named(name: &str, has_suggestion: bool, text: &str) -> bool {
        let unknown = UnknownKey { name: name.into(), has_suggestion };
        let root = serde_yaml::from_str(text).unwrap();
        redact_unknown(&below("auth", name), &unknown, &root, Some(text)).is_none()
    }

    #[test]
    fn a_key_that_is_no_part_of_a_secret_is_named() {
        for (name, text) in [
            ("zzz", "auth: {issuer: a,zzz: b}"),
            ("zzz", "auth: {secret: a, zzz: b}"),
            ("zzz", "auth: {secret: 'a',zzz: b}"),
            ("Zz9", "auth: {jwks: {token: a},Zz9: b}"),
            ("zzz", r#"{"auth":{"secret":"a","zzz":2}}"#),
            ("bind addr", "auth: {bind addr: a}"),
            ("Zz9", "auth:\n  secret: a\n  Zz9: b"),
            ("Zz9", "auth:\n  secret: a\n  'Zz9':"),
        ] {
            assert!(is_named(name, false, text), "{text}");
        }
    }

    #[test]
    fn a_word_directly_after_a_secret_is_not_named() {
        for text in ["auth: {secret: a,word: b}", "auth: {secret: a,&anchor word: b}"] {
            assert!(!is_named("word", false, text), "{text}");
        }
    }

    #[test]
    fn a_typo_is_named_unless_it_may_end_a_secret() {
        assert!(is_named("Issuer", true, "auth: {secret: a,Issuer: b}"));
        assert!(is_named("isuer", true, "auth: {isuer}"));
        assert!(!is_named("isuer", true, "auth: {secret: a,isuer}"));
    }

    #[test]
    fn a_key_that_is_written_twice_is_named() {
        for text in ["a: 1\na: 2", "{a: 1,a: 2}", "{b: 1, a: 1, a: 2}", r#"{"b":1,"a":1,"a":2}"#] {
            assert_eq!(redact_duplicate("", "a", text), None, "{text}");
        }
    }
}
