//! JSON output that is safe to show on a terminal.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Escapes the characters that JSON permits in strings but terminals and line readers act on: DEL, the C1 controls
/// (U+009B starts an escape sequence) and the Unicode line separators. The decoded values do not change.
pub(crate) fn escape_controls(json: &str) -> Cow<'_, str> {
    let is_control = |char: char| matches!(char, '\u{7F}'..='\u{9F}' | '\u{2028}' | '\u{2029}');
    // The first test is the fast path of every access log line.
    if (json.is_ascii() && !json.contains('\u{7F}')) || !json.contains(is_control) {
        return Cow::Borrowed(json);
    }
    let mut escaped = String::with_capacity(json.len());
    for char in json.chars() {
        if is_control(char) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    Cow::Owned(escaped)
}

/// One line of JSON.
pub(crate) fn line(value: &serde_json::Value) -> String {
    format!("{}\n", escape_controls(&value.to_string()))
}

/// Indented JSON with a final line break.
pub(crate) fn pretty(value: &impl serde::Serialize) -> serde_json::Result<String> {
    Ok(format!("{}\n", escape_controls(&serde_json::to_string_pretty(value)?)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::{Value, json};

    #[test]
    fn controls_are_escaped_and_the_value_survives() {
        let value = json!({ "a\u{9b}": "\u{9b}2J \u{7f} \u{85} \u{2028} ä" });
        let line = super::line(&value);
        assert_eq!(line, "{\"a\\u009b\":\"\\u009b2J \\u007f \\u0085 \\u2028 ä\"}\n");
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
        assert_eq!(serde_json::from_str::<Value>(&super::pretty(&value).unwrap()).unwrap(), value);
    }
}
