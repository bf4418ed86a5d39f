//! Secrets that a slip in the YAML has turned into keys, which an error about an unknown key must not name.
//!
//! In `{secret: a,b}`, the key `b` is the rest of the secret, and in `{secret=a}` the key holds all of it.

use crate::inline_secrets::holds_secret;
use crate::keys;
use crate::messages::NO_SUGGESTION;

const QUOTE_HINT: &str = "inside {…}, a value with a comma needs quotes";
/// The characters that people write between a key and its value.
const SEPARATORS: [char; 4] = [':', '=', ' ', '\t'];

/// Returns the message about an unknown key of `text`, or another if the key may be part of a secret.
pub(crate) fn without_secret(message: String, key: &str, text: &str) -> String {
    // A name that is close to a known key is a typo, and no secret.
    let is_typo = !message.contains(NO_SUGGESTION);
    for (section, name) in keys::splits(key) {
        let Some(name) = name else { break };
        if let Some(problem) = stray_value(name, text, is_typo) {
            return format!("{section}: {problem}");
        }
        let first = name.split('.').next().unwrap_or_default();
        if let Some(replacement) = joined_value(first) {
            return format!("{section}.{replacement}");
        }
    }
    joined_value(key).unwrap_or(message)
}

/// Describes a key that is joined with its value, as in `secret=a`, and names only the key.
fn joined_value(name: &str) -> Option<String> {
    let (key, _) = name.split_once(SEPARATORS)?;
    let rest = &name[key.len()..];
    if rest.starts_with(':') {
        return Some(format!("{key}: needs a space after its colon"));
    }
    // After any other key, a space is more likely to stand for an underscore.
    if rest.starts_with('=') || holds_secret(key) {
        return Some(format!("{key}: needs a colon and a space before its value"));
    }
    None
}

/// Describes a key that `text` writes like a value, or like the rest of one.
fn stray_value(name: &str, text: &str, is_typo: bool) -> Option<String> {
    for (at, _) in text.match_indices(name) {
        let before = &text[..at];
        let after = text[at + name.len()..].trim_start_matches(['"', '\'']).trim_start();
        let has_no_value = after.starts_with([',', '}']);
        // The name in an error ends at its first backtick.
        if !has_no_value && !after.starts_with([':', '`']) {
            continue;
        }
        if has_no_value && before.trim_end().ends_with(',') {
            return Some(format!("has a key without a value; {QUOTE_HINT}"));
        }
        if is_typo && !name.contains(SEPARATORS) {
            continue;
        }
        if has_no_value && before.trim_end().ends_with('{') && !starts_with_secret_key(name) {
            return Some("has a key without a value; write `key: value`".to_owned());
        }
        if may_continue_secret(before, name) {
            return Some(format!("has an unknown key after a comma; {QUOTE_HINT}"));
        }
    }
    None
}

/// Whether the name starts with a key for a secret, so that the part before the secret is safe to show.
fn starts_with_secret_key(name: &str) -> bool {
    name.split_once(SEPARATORS).is_some_and(|(key, _)| holds_secret(key))
}

/// Whether the key that follows `before` may be the rest of a secret or a URL that has no quotes.
fn may_continue_secret(before: &str, name: &str) -> bool {
    let looks_like_key = name.chars().all(|character| character.is_ascii_lowercase() || character == '_');
    if looks_like_key && before.ends_with(char::is_whitespace) {
        return false;
    }
    let without_indicator = before.trim_end_matches(['"', '\'', '?']);
    let Some(entries) = without_indicator.trim_end().strip_suffix(',') else { return false };
    let last_entry = entries.rsplit(['{', ',']).next().unwrap_or_default();
    let Some((last_key, value)) = last_entry.split_once(':') else { return false };
    let value = value.trim();
    if value.starts_with(['"', '\'']) || value.ends_with([']', '}']) {
        return false;
    }
    holds_secret(last_key.trim().trim_matches(['"', '\''])) || value.contains("://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_a_space_keeps_its_suggestion() {
        let message = "proxy.bind addr: unknown key; did you mean `bind_addr`?";
        assert_eq!(without_secret(message.into(), "proxy.bind addr", "proxy: {bind addr: a}"), message);
    }

    #[test]
    fn a_key_that_is_no_part_of_a_secret_is_named() {
        for (text, hint) in [
            ("{issuer: a,zzz: b}", NO_SUGGESTION),
            ("{secret: a, zzz: b}", NO_SUGGESTION),
            ("{secret: 'a',zzz: b}", NO_SUGGESTION),
            ("{jwks: {token: a},zzz: b}", NO_SUGGESTION),
            ("jwks: {token: a,zzzz: b}\nzzz: b", NO_SUGGESTION),
            (r#"{"secret":"a","zzz":2}"#, NO_SUGGESTION),
            ("{secret: a,zzz: b}", "did you mean `zz`?"),
        ] {
            let message = format!("auth.zzz: unknown key; {hint}");
            assert_eq!(without_secret(message.clone(), "auth.zzz", text), message, "{text}");
        }
    }
}
