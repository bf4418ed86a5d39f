//! JSON output that is safe to show on a terminal.

pub(crate) use piko_units::text::escape_json as escape_controls;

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
        let value = json!({ "a\u{9b}": "\u{9b}2J \u{7f} \u{85} \u{2028} \u{202e} ä" });
        let line = super::line(&value);
        assert_eq!(line, "{\"a\\u009b\":\"\\u009b2J \\u007f \\u0085 \\u2028 \\u202e ä\"}\n");
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
        assert_eq!(serde_json::from_str::<Value>(&super::pretty(&value).unwrap()).unwrap(), value);
    }
}
