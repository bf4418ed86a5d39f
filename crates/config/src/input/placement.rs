//! Where a YAML text writes a key, which tells whether the key may be the rest of the value before it.

const QUOTES: [char; 2] = ['"', '\''];

/// Where a key stands. A later variant is less likely to be part of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Placement {
    /// The name has no colon, or directly follows an unquoted value and a comma, like `b` in `{key: a,b: c}`.
    Unclear,
    /// The key is inside `{…}`, where a brace, a space or a quote sets it apart.
    Apart,
    /// The key starts a line, as in YAML's block style.
    LineStart,
}

impl Placement {
    /// The clearest placement among all keys of this name. It needs no tree, so it works for a text with a duplicate key.
    pub(crate) fn of(name: &str, text: &str) -> Placement {
        // A blank name would match all along the indentation, and the search would take quadratic time.
        if name.trim().is_empty() {
            return Placement::Unclear;
        }
        let mut clearest = Placement::Unclear;
        for (at, _) in text.match_indices(name) {
            let rest = &text[at + name.len()..];
            let rest = rest.strip_prefix(QUOTES).unwrap_or(rest);
            if rest.trim_start_matches([' ', '\t']).starts_with(':') {
                clearest = clearest.max(Placement::after(&text[..at]));
            }
        }
        clearest
    }

    /// The placement of a key that follows this text.
    fn after(before: &str) -> Placement {
        let unquoted = before.strip_suffix(QUOTES).unwrap_or(before);
        let previous = unquoted.trim_end_matches([' ', '\t', '-']);
        if previous.is_empty() || previous.ends_with(['\n', '\r']) {
            return Placement::LineStart;
        }
        if previous.ends_with('{') {
            return Placement::Apart;
        }
        let Some(value) = previous.strip_suffix(',') else { return Placement::Unclear };
        let is_glued = before.ends_with(',') && !value.ends_with(['"', '\'', '}', ']']);
        if is_glued { Placement::Unclear } else { Placement::Apart }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_placed_by_what_precedes_it() {
        for (text, expected) in [
            ("key: 1", Placement::LineStart),
            ("a:\r\n  - 'key' :\r\n", Placement::LineStart),
            ("a: 1\rkey: 2\r", Placement::LineStart),
            ("{a: b,key: 1}\nkey:", Placement::LineStart),
            ("{key: 1}", Placement::Apart),
            ("{a: b, key: 1}", Placement::Apart),
            ("{a: 'b',key: 1}", Placement::Apart),
            ("{a: [b],key: 1}", Placement::Apart),
            (r#"{"a":1,"key":2}"#, Placement::Apart),
            ("{a: b,key: 1}", Placement::Unclear),
            ("{a: b, key}", Placement::Unclear),
            ("monkey: 1", Placement::Unclear),
        ] {
            assert_eq!(Placement::of("key", text), expected, "{text}");
        }
    }
}
