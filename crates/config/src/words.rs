//! What serde says against a value, in words for who wrote the file: what is there, and what would be right.

use piko_units::{ConfigSpec, Invalid};
use serde_json::Value as Json;

use crate::keys::{self, Shape, below, scalar};
use crate::typed::deserialize::TypeError;

/// What the message about a key that does not exist says behind the key.
pub(crate) const UNKNOWN: &str = "unknown key; ";

/// serde_yaml ends its messages with the place, which we print first.
pub(crate) fn without_location(error: &serde_yaml::Error) -> String {
    let message = error.to_string();
    match message.rfind(" at line ") {
        Some(at) => message[..at].to_owned(),
        None => message,
    }
}

/// The key that a message of the parser is about: `proxy: duplicate entry with key "timeout"`.
pub(crate) fn written_twice(message: &str) -> Option<String> {
    let (section, key) = message.split_once("duplicate entry with key \"")?;
    Some(format!("{}{}", section.replace(": ", "."), key.strip_suffix('"')?))
}

/// The key that an error is about. For an unknown key, serde reports the section.
pub(crate) fn key_of(TypeError { key, message }: &TypeError) -> String {
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
    unknown.map_or_else(|| key.clone(), |name| below(key, name))
}

/// A type error as `KEY: MESSAGE`.
pub(crate) fn explain<T: ConfigSpec>(error: &TypeError) -> String {
    let Invalid { key, message } = invalid::<T>(error);
    format!("{key}: {message}")
}

/// A type error in plain words. The messages of Piko's own types are kept.
pub(crate) fn invalid<T: ConfigSpec>(TypeError { key, message }: &TypeError) -> Invalid {
    let quoted = |start: &str| message.strip_prefix(start)?.split_once('`');
    if let Some((unknown, known)) = quoted("unknown field `") {
        return Invalid::new(below(key, unknown), format!("{UNKNOWN}{}", nearest(unknown, known)));
    }
    if let Some((unknown, known)) = quoted("unknown variant `") {
        return Invalid::new(key, format!("unknown value `{unknown}`; {}", nearest(unknown, known)));
    }
    if let Some((missing, _)) = quoted("missing field `") {
        let key = below(key, missing);
        return Invalid::new(&key, format!("is missing; give one{}", example::<T>(&key)));
    }
    let wrong = message.strip_prefix("invalid type: ").or_else(|| message.strip_prefix("invalid value: "));
    match wrong.and_then(|wrong| wrong.rsplit_once(", expected ")) {
        Some((there, expected)) => {
            Invalid::new(key, format!("expected {}, not {}", wanted::<T>(key, expected), found(there)))
        }
        None => Invalid::new(key, message),
    }
}

/// An error of the YAML parser, split into the key that it starts with and the rest.
pub(crate) fn type_error(error: &serde_yaml::Error) -> TypeError {
    let whole = without_location(error);
    let (key, message) =
        whole.split_once(": ").filter(|(key, _)| !key.contains([' ', '`'])).unwrap_or(("", &whole));
    TypeError { key: key.into(), message: message.into() }
}

/// The nearest of the names that serde lists in back-quotes; all of them if none is near.
fn nearest(unknown: &str, listed: &str) -> String {
    let known: Vec<_> = listed.split('`').skip(1).step_by(2).collect();
    let near = |known: &str| strsim::jaro_winkler(known, unknown);
    match known.iter().max_by(|a, b| near(a).total_cmp(&near(b))) {
        Some(known) if near(known) > 0.7 => format!("did you mean `{known}`?"),
        _ => format!("known here: {}", known.join(", ")),
    }
}

/// What stands there. A text is not repeated: it may be a secret in the wrong place.
fn found(there: &str) -> String {
    let kind = there.split([' ', '`']).next().unwrap_or_default();
    let value = there.split('`').nth(1).unwrap_or_default();
    match kind {
        "boolean" => value.to_owned(),
        "integer" | "floating" => format!("the number {value}"),
        "string" => "text".to_owned(),
        "unit" => "nothing".to_owned(),
        "sequence" => "a list".to_owned(),
        "map" => "keys and values".to_owned(),
        _ => there.to_owned(),
    }
}

/// What would be right, as serde calls it or one of our types does.
fn wanted<T: ConfigSpec>(path: &str, expected: &str) -> String {
    let plain = match expected {
        "a boolean" => return "true or false".to_owned(),
        "a map" => return "keys and values".to_owned(),
        _ if expected.starts_with("struct ") => return "keys and values".to_owned(),
        "a sequence" => "a list",
        "a string" | "path string" => "text",
        "u8" | "u16" | "u32" | "u64" | "usize" => "a whole number from 0",
        "i8" | "i16" | "i32" | "i64" | "isize" => "a whole number",
        "f32" | "f64" => "a number",
        ours => return ours.to_owned(),
    };
    format!("{plain}{}", example::<T>(path))
}

/// `, such as …`: the schema's example for a key, else its default.
fn example<T: ConfigSpec>(key: &str) -> String {
    let schema = keys::inlined::<T>();
    let at = key.split('.').map(keys::part).fold(&schema, |at, (name, index)| {
        let at = keys::field(at, name);
        if index.is_some() { &at["items"] } else { at }
    });
    let says_nothing = |value: &&Json| match value {
        Json::Null | Json::Object(_) => true,
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        _ => false,
    };
    let example = [&at["examples"][0], &at["default"]].into_iter().find(|value| !says_nothing(value));
    example.map_or_else(String::new, |value| format!(", such as {}", scalar(value, Shape::Text)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use piko_units::{HumanDuration, Invalid};
    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    enum Way {
        #[default]
        Http,
        Tcp,
    }

    #[derive(Debug, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    struct Item {
        #[schemars(example = "localhost:4000")]
        addr: String,
    }

    #[derive(Debug, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields, default)]
    struct Root {
        number: u32,
        yes: bool,
        timeout: HumanDuration,
        way: Way,
        #[schemars(example = ["example.com"])]
        domains: Vec<String>,
        items: Vec<Item>,
        named: BTreeMap<String, Item>,
    }

    impl Default for Root {
        fn default() -> Self {
            let (timeout, way) = (HumanDuration::secs(1), Way::Http);
            let (domains, items, named) = (Vec::new(), Vec::new(), BTreeMap::new());
            Root { number: 64, yes: true, timeout, way, domains, items, named }
        }
    }

    impl ConfigSpec for Root {
        fn validate(&self) -> Result<(), Invalid> {
            Ok(())
        }
    }

    #[test]
    fn a_mistake_says_what_is_there_and_what_would_be_right() {
        for (yaml, told) in [
            ("number: s3cret", "number: expected a whole number from 0, such as 64, not text"),
            ("number: -1", "number: expected a whole number from 0, such as 64, not the number -1"),
            ("yes: 7", "yes: expected true or false, not the number 7"),
            ("timeout: [1]", "timeout: expected a duration like 30s or 1m30s, not a list"),
            (
                "timeout: soon",
                "timeout: \"soon\" is not a valid duration; write it like 500ms, 30s, 1m30s or 2h",
            ),
            ("domains: 1.5", "domains: expected a list, such as [\"example.com\"], not the number 1.5"),
            ("items: {a: b}", "items: expected a list, not keys and values"),
            ("items: [true]", "items[0]: expected keys and values, not true"),
            ("items: [{}]", "items[0].addr: is missing; give one, such as \"localhost:4000\""),
            ("named: {x: {}}", "named.x.addr: is missing; give one, such as \"localhost:4000\""),
            ("way: htpp", "way: unknown value `htpp`; did you mean `http`?"),
            ("way: udp", "way: unknown value `udp`; known here: http, tcp"),
            ("items: [{adr: 1}]", "items[0].adr: unknown key; did you mean `addr`?"),
            ("zzz: 1", "zzz: unknown key; known here: number, yes, timeout, way, domains, items, named"),
        ] {
            let root = serde_yaml::from_str(yaml).expect(yaml);
            let error = crate::typed::deserialize::from_value::<Root>(&root, None).expect_err(yaml);
            assert_eq!(explain::<Root>(&error), told, "{yaml}");
        }
    }
}
