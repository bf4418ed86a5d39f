//! Blank configuration files. A full disk or a failed script leaves one, and the guards that it held would vanish.

use serde_yaml::Value;

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Contents {
    /// Nothing but comments, and keys without a value.
    Blank,
    /// `{}`, which no accident leaves.
    DeliberatelyEmpty,
    Settings,
}

impl Contents {
    /// Classifies a file as it was parsed.
    pub(crate) fn of(root: &Value) -> Contents {
        if root.as_mapping().is_some_and(|fields| fields.is_empty()) {
            Contents::DeliberatelyEmpty
        } else if has_value(root) {
            Contents::Settings
        } else {
            Contents::Blank
        }
    }
}

fn has_value(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Mapping(fields) => fields.is_empty() || fields.values().any(has_value),
        _ => true,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_a_value_is_blank() {
        let contents = |text: &str| Contents::of(&serde_yaml::from_str(text).unwrap());
        for text in ["", " \n", "# Generated.\n", "---\n", "null", "proxy:\n  endpoints:\n"] {
            assert_eq!(contents(text), Contents::Blank, "{text:?}");
        }
        assert_eq!(contents("# None today.\n{}"), Contents::DeliberatelyEmpty);
        for text in ["listeners: []", "proxy: {endpoints: {}}", "grace_period: 1s"] {
            assert_eq!(contents(text), Contents::Settings, "{text:?}");
        }
    }
}
