//! Edits of one top-level section of a YAML file, which leave the user's other keys and comments as they are.

use serde_yaml::{Mapping, Value};

/// Returns `text` with `section` under the top-level `key`. Returns `None` if that would change another key, as in a file
/// that is written in JSON or shares an anchor with the section.
pub(super) fn replace(text: &str, key: &str, section: &Value) -> Option<String> {
    let block = serde_yaml::to_string(&Mapping::from_iter([(key.into(), section.clone())])).ok()?;
    let lines = Vec::from_iter(text.split_inclusive('\n'));
    let is_header = |line: &&str| line.strip_prefix(key).is_some_and(|rest| rest.starts_with(':'));
    let edited = match lines.iter().position(is_header) {
        Some(start) => {
            let is_filler = |line: &&str| line.trim().is_empty() || line.starts_with('#');
            let rest = &lines[start + 1..];
            let body = rest.iter().take_while(|line| line.starts_with(' ') || is_filler(line)).count();
            // Comments at the end belong to the next key.
            let body = rest[..body].iter().rposition(|line| !is_filler(line)).map_or(0, |last| last + 1);
            [lines[..start].concat(), block, rest[body..].concat()].concat()
        }
        None if text.is_empty() || text.ends_with('\n') => format!("{text}{block}"),
        None => format!("{text}\n{block}"),
    };
    let mut expected = serde_yaml::from_str::<Option<Mapping>>(text).ok()?.unwrap_or_default();
    expected.insert(key.into(), section.clone());
    if serde_yaml::from_str::<Mapping>(&edited).ok()? == expected { Some(edited) } else { None }
}

/// Sets the keys of `given` in `section`, and keeps the others at every depth.
pub(super) fn overlay(section: &mut Value, given: Value) {
    match (section, given) {
        (_, Value::Null) => {}
        (Value::Mapping(fields), Value::Mapping(given)) => {
            for (key, value) in given {
                overlay(fields.entry(key).or_insert(Value::Null), value);
            }
        }
        (section, given) => *section = given,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn only_the_section_changes() {
        let section: Value = serde_yaml::from_str("url: new").unwrap();
        let replaced = |text| replace(text, "connect", &section);
        assert_eq!(replaced("").unwrap(), "connect:\n  url: new\n");
        assert_eq!(
            replaced("# mine\ntimeout: 1.10s").unwrap(),
            "# mine\ntimeout: 1.10s\nconnect:\n  url: new\n"
        );
        assert_eq!(
            replaced("# top\nconnect:\n  url: old\n\n  token: a\n\n# Sites\nendpoints: [a/1] # one\n")
                .unwrap(),
            "# top\nconnect:\n  url: new\n\n# Sites\nendpoints: [a/1] # one\n"
        );
        for unsafe_to_edit in ["{\"connect\": {}}", "connect:\n  name: &name a\nendpoints: [*name]\n"] {
            assert_eq!(replaced(unsafe_to_edit), None, "{unsafe_to_edit}");
        }
    }
}
