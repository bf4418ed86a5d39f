//! The characters that untrusted text must not bring into a terminal, a log or a page.
//!
//! The web pages have the same list of bidirectional controls, in `crates/telemetry/src/page/base.js`.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether a terminal or a reader of lines acts on the character instead of showing it.
#[inline]
pub fn is_control(char: char) -> bool {
    // This is the only test that most characters of the access log take.
    if char.is_ascii() {
        return char.is_ascii_control();
    }
    char.is_control() || is_bidi_control(char) || matches!(char, '\u{2028}' | '\u{2029}')
}

/// Whether the character is an embedding, an override or an isolate, or ends one (UAX #9, sections 2.1 to 2.5). These
/// can reverse the rest of a line.
pub fn is_bidi_formatting(char: char) -> bool {
    matches!(char, '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// Writes each bidirectional control in the form `\u202e`.
pub fn escape_bidi(text: &str) -> Cow<'_, str> {
    escape(text, is_bidi_control)
}

/// Escapes the [controls](is_control) that JSON permits in strings. A parser reads the same values from the result.
pub fn escape_json(json: &str) -> Cow<'_, str> {
    // This is the fast path of every access log line.
    if json.is_ascii() && !json.contains('\u{7F}') {
        return Cow::Borrowed(json);
    }
    // A control below the space can only be indentation or a line break between values.
    escape(json, |char| char > ' ' && is_control(char))
}

/// Unicode's property `Bidi_Control`, which adds the three marks that move only the text next to them.
fn is_bidi_control(char: char) -> bool {
    is_bidi_formatting(char) || matches!(char, '\u{61C}' | '\u{200E}' | '\u{200F}')
}

fn escape(text: &str, needs_escape: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        if needs_escape(char) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bidirectional_control_is_escaped() {
        let controls =
            "\u{61c}\u{200e}\u{200f}\u{202a}\u{202b}\u{202c}\u{202d}\u{202e}\u{2066}\u{2067}\u{2068}\u{2069}";
        let escaped = r"\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069";
        assert!(controls.chars().all(is_control));
        assert_eq!(escape_bidi(controls), escaped);
        assert_eq!(escape_json(controls), escaped);
    }

    #[test]
    fn letters_and_joiners_stay() {
        let text = "\u{5e9}\u{5dc}\u{5d5}\u{5dd} \u{645}\u{6cc}\u{200c}\u{631}\u{648}\u{645} \u{1f469}\u{200d}\u{1f4bb}";
        assert!(!text.contains(is_control));
        assert_eq!(escape_bidi(text), text);
        assert_eq!(escape_json(text), text);
    }
}
