//! How a YAML text writes its keys, which the parsed tree no longer shows.
//!
//! The index knows names and not paths, so it answers for all keys of one name together.

use std::collections::HashMap;

const QUOTES: [char; 2] = ['"', '\''];

/// Where a key stands. A later variant is less likely to be the rest of the value before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Placement {
    /// The key directly follows an unquoted value and a comma, like `b` in `{key: a,b: c}`.
    AfterValue,
    /// The key is inside `{…}`, where a brace, a space or a quote sets it apart.
    Apart,
    /// The key starts a line, as in YAML's block style.
    LineStart,
}

/// The names that a text has before a colon.
pub(crate) struct WrittenKeys<'t>(HashMap<&'t str, WrittenKey>);

struct WrittenKey {
    placement: Placement,
    has_only_anchor: bool,
}

impl<'t> WrittenKeys<'t> {
    /// Indexes a text in linear time, since it may come from the network.
    pub(crate) fn of(text: &'t str) -> WrittenKeys<'t> {
        let mut keys = HashMap::new();
        for [before, after] in split_at_key_colons(text).array_windows() {
            let (name, placement) = last_key(before);
            let key = keys.entry(name).or_insert(WrittenKey { placement, has_only_anchor: false });
            key.placement = key.placement.max(placement);
            key.has_only_anchor |= starts_with_lone_anchor(after);
        }
        WrittenKeys(keys)
    }

    /// The clearest placement of a name, or `None` if no colon follows it, as in `{name}`.
    pub(crate) fn placement(&self, name: &str) -> Option<Placement> {
        self.0.get(name).map(|key| key.placement)
    }

    /// Whether the name is written as a key that no value before it reaches into.
    pub(crate) fn is_apart(&self, name: &str) -> bool {
        self.placement(name) >= Some(Placement::Apart)
    }

    /// Whether a key of this name has an anchor and no value, as in `name: &word`.
    pub(crate) fn has_only_anchor(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|key| key.has_only_anchor)
    }
}

/// Splits a text at each colon that ends a key. The one in `https://` or in `a:80` does not.
fn split_at_key_colons(text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    for (at, _) in text.match_indices(':') {
        let before = &text[start..at];
        let ends_word = text[at + 1..].chars().next().is_none_or(|next| " \t\r\n,}".contains(next));
        if ends_word || before.trim_end().ends_with(QUOTES) {
            pieces.push(before);
            start = at + 1;
        }
    }
    pieces.push(&text[start..]);
    pieces
}

/// The name at the end of a piece, and its placement.
fn last_key(piece: &str) -> (&str, Placement) {
    let start = piece.rfind([',', '{', '\n']).map_or(0, |at| at + 1);
    let (before, entry) = piece.split_at(start);
    let name = entry.trim_start_matches([' ', '\t', '-']).trim_end().trim_matches(QUOTES);
    let placement = if before.is_empty() || before.ends_with('\n') {
        Placement::LineStart
    } else if is_glued(before, entry) {
        Placement::AfterValue
    } else {
        Placement::Apart
    };
    (name, placement)
}

/// Whether only a comma stands between an unquoted value at the end of `before` and an unquoted `entry`.
fn is_glued(before: &str, entry: &str) -> bool {
    let Some(value) = before.strip_suffix(',') else { return false };
    !value.ends_with(['"', '\'', '}', ']']) && !entry.starts_with([' ', '\t', '"', '\''])
}

/// Whether the value at the start of a piece is one word that begins with `&`.
fn starts_with_lone_anchor(piece: &str) -> bool {
    let value = piece.split([',', '}', '#', '\n']).next().unwrap_or_default().trim();
    value.starts_with('&') && !value.contains([' ', '\t'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_placed_by_what_precedes_it() {
        for (text, expected) in [
            ("key: 1", Some(Placement::LineStart)),
            ("a:\r\n  - 'key' :\r\n", Some(Placement::LineStart)),
            ("{a: b,key: 1}\nkey:", Some(Placement::LineStart)),
            ("{key: 1}", Some(Placement::Apart)),
            ("{a: b, key: 1}", Some(Placement::Apart)),
            ("{a: 'b',key: 1}", Some(Placement::Apart)),
            ("{a: [b],key: 1}", Some(Placement::Apart)),
            (r#"{"a":1,"key":2}"#, Some(Placement::Apart)),
            ("{a: b,key: 1}", Some(Placement::AfterValue)),
            ("{a: https://b:c,key: 1}", Some(Placement::AfterValue)),
            ("{a: b, key}", None),
            ("{key:1}", None),
        ] {
            assert_eq!(WrittenKeys::of(text).placement("key"), expected, "{text}");
        }
    }

    #[test]
    fn a_name_can_contain_a_colon() {
        assert!(WrittenKeys::of("a: 1\nexample.com:80: 2").is_apart("example.com:80"));
    }

    #[test]
    fn an_anchor_without_a_value_is_found_in_any_spelling() {
        for text in ["key: &a", "key:  &a # b", "key:\t&a\r\n", "\"key\": &a", "{key : &a, b: c}"] {
            assert!(WrittenKeys::of(text).has_only_anchor("key"), "{text}");
        }
        for text in ["key: &a b", "key:", "key: a&b", "other_key: &a"] {
            assert!(!WrittenKeys::of(text).has_only_anchor("key"), "{text}");
        }
    }
}
