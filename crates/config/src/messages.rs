//! Translation of serde errors into messages that state what was found and what was expected.

use piko_units::{ConfigSpec, Invalid};
use serde_json::Value as Json;

use crate::inline_secrets::no_file_hint;
use crate::keys::{self, Shape, below, scalar};
use crate::similar::is_misspelling;
use crate::typed::deserialize::TypeError;

/// The keys of a policy's `access`. A listener has `allow_ips` without that section, so users write it beside it.
const ACCESS_KEYS: [&str; 4] = ["allow_ips", "deny_ips", "any_of", "allow_destinations"];

/// A key that serde rejected.
pub(crate) struct UnknownKey {
    /// The last part of its path.
    pub(crate) name: String,
    /// Whether the name is close to a known one.
    pub(crate) has_suggestion: bool,
}

/// Strips the position that serde_yaml appends, since it is printed before the message instead.
pub(crate) fn without_location(error: &serde_yaml::Error) -> String {
    let message = error.to_string();
    match message.rfind(" at line ") {
        Some(at) => message[..at].to_owned(),
        None => message,
    }
}

/// Describes why a text is not valid YAML, without its position.
pub(crate) fn describe_syntax_error(error: &serde_yaml::Error) -> String {
    let message = without_location(error);
    // The parser quotes a value that does not fit a tag such as `!!int`, and the value may be a secret.
    match message.split_once("invalid value: string \"") {
        Some((key, _)) => {
            format!("{key}the value does not fit its tag; text that begins with ! needs quotes")
        }
        None => message,
    }
}

/// Extracts the section and the name from a parser error such as `proxy: duplicate entry with key "timeout"`.
pub(crate) fn duplicate_key(message: &str) -> Option<(&str, &str)> {
    let (section, name) = message.split_once("duplicate entry with key \"")?;
    Some((section.trim_end_matches(": "), name.strip_suffix('"')?))
}

/// The key that an error is about. For an unknown key, serde reports the section.
pub(crate) fn key_of(error: &TypeError) -> String {
    match split_unknown_field(error) {
        Some((name, _)) => below(&error.key, name),
        None => error.key.clone(),
    }
}

/// Returns the key, if serde rejected a key rather than its value.
pub(crate) fn unknown_key(error: &TypeError) -> Option<UnknownKey> {
    let (name, listed) = split_unknown_field(error)?;
    let has_suggestion = suggestion(name, &listed_names(listed)).is_some();
    Some(UnknownKey { name: name.to_owned(), has_suggestion })
}

/// Splits serde's message about an unknown key into the name and the rest, which lists the known keys.
fn split_unknown_field(error: &TypeError) -> Option<(&str, &str)> {
    error.message.strip_prefix("unknown field `")?.split_once('`')
}

/// An error as `KEY: MESSAGE`. An error about the whole document has no key.
pub(crate) fn with_key(Invalid { key, message }: Invalid) -> String {
    if key.is_empty() { message } else { format!("{key}: {message}") }
}

/// Rewrites a type error for users. Messages from Piko's own types are kept.
pub(crate) fn invalid<T: ConfigSpec>(error: &TypeError) -> Invalid {
    invalid_in(&keys::inlined::<T>(), error)
}

/// Like [`invalid`], for the type that has this schema.
pub(crate) fn invalid_in(schema: &Json, error: &TypeError) -> Invalid {
    let TypeError { key, message } = error;
    let quoted = |start: &str| message.strip_prefix(start)?.split_once('`');
    if let Some((unknown, known)) = split_unknown_field(error) {
        return Invalid::new(below(key, unknown), format!("unknown key; {}", nearest(unknown, known)));
    }
    if let Some((unknown, known)) = quoted("unknown variant `") {
        return Invalid::new(key, format!("unknown value `{unknown}`; {}", nearest(unknown, known)));
    }
    if let Some((missing, _)) = quoted("missing field `") {
        let key = below(key, missing);
        return Invalid::new(&key, format!("is missing; set a value{}", example(schema, &key)));
    }
    let mismatch = message.strip_prefix("invalid type: ").or_else(|| message.strip_prefix("invalid value: "));
    match mismatch.and_then(|mismatch| mismatch.rsplit_once(", expected ")) {
        // Only a secret expects "text", and a generated one may begin with the sign of a comment.
        Some(("unit value", "text")) => {
            Invalid::new(key, "expected text, not nothing; text that begins with # needs quotes")
        }
        Some((actual, expected)) => Invalid::new(
            key,
            format!("expected {}, not {}", describe_expected(schema, key, expected), describe_actual(actual)),
        ),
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

/// Suggests the closest of the names that serde lists in backticks, or lists all if none is close.
fn nearest(unknown: &str, listed: &str) -> String {
    let known = listed_names(listed);
    suggestion(unknown, &known).unwrap_or_else(|| format!("expected one of: {}", known.join(", ")))
}

fn listed_names(listed: &str) -> Vec<&str> {
    listed.split('`').skip(1).step_by(2).collect()
}

/// Returns a hint for an unknown name that is close to a known one.
fn suggestion(unknown: &str, known: &[&str]) -> Option<String> {
    // `secret_path` is closer to `secret`, which would take the path for the secret.
    let stem = ["_path", "_filename", "file", "path"].iter().find_map(|end| unknown.strip_suffix(end));
    if let Some(for_file) =
        stem.map(|stem| format!("{stem}_file")).filter(|name| known.contains(&name.as_str()))
    {
        return Some(format!("did you mean `{for_file}`?"));
    }
    if ACCESS_KEYS.contains(&unknown) && known.contains(&"access") {
        return Some(format!("put it under `access`, as in `access: {{{unknown}: […]}}`"));
    }
    let by_likeness =
        |a: &&&str, b: &&&str| strsim::jaro_winkler(a, unknown).total_cmp(&strsim::jaro_winkler(b, unknown));
    if let Some(hint) = known.iter().max_by(by_likeness).and_then(|closest| no_file_hint(unknown, closest)) {
        return Some(hint);
    }
    let closest = known.iter().filter(|known| is_misspelling(unknown, known)).max_by(by_likeness)?;
    Some(format!("did you mean `{closest}`?"))
}

/// Describes the value that was found. Strings are not echoed, since one may be a misplaced secret.
fn describe_actual(actual: &str) -> String {
    let kind = actual.split([' ', '`']).next().unwrap_or_default();
    let value = actual.split('`').nth(1).unwrap_or_default();
    match kind {
        "boolean" => value.to_owned(),
        "integer" | "floating" => format!("the number {value}"),
        "string" => "text".to_owned(),
        "unit" => "nothing".to_owned(),
        "sequence" => "a list".to_owned(),
        "map" => "keys and values".to_owned(),
        "enum" => "a tag; text that begins with ! needs quotes".to_owned(),
        _ => actual.to_owned(),
    }
}

/// Describes the expected type, given its name from serde or from one of Piko's types.
fn describe_expected(schema: &Json, path: &str, expected: &str) -> String {
    let plain = match expected {
        "a boolean" => return "true or false".to_owned(),
        "a map" => return "keys and values".to_owned(),
        _ if expected.starts_with("struct ") => return "keys and values".to_owned(),
        "a sequence" => "a list",
        "a string" | "path string" => "text",
        "u8" | "u16" | "u32" | "u64" | "usize" => "a non-negative integer",
        "i8" | "i16" | "i32" | "i64" | "isize" => "an integer",
        "f32" | "f64" => "a number",
        custom => return custom.to_owned(),
    };
    format!("{plain}{}", example(schema, path))
}

/// `, such as …`: the schema's example for a key, else its default.
fn example(schema: &Json, key: &str) -> String {
    let at = key.split('.').map(keys::part).fold(schema, |at, (name, index)| {
        let at = keys::field(at, name);
        if index.is_some() { &at["items"] } else { at }
    });
    let is_empty_value = |value: &&Json| match value {
        Json::Null | Json::Object(_) => true,
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        _ => false,
    };
    let example = [&at["examples"][0], &at["default"]].into_iter().find(|value| !is_empty_value(value));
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
    enum Kind {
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
        kind: Kind,
        #[schemars(example = ["example.com"])]
        domains: Vec<String>,
        items: Vec<Item>,
        named: BTreeMap<String, Item>,
    }

    impl Default for Root {
        fn default() -> Self {
            let timeout = HumanDuration::secs(1);
            let kind = Kind::Http;
            let domains = Vec::new();
            let items = Vec::new();
            let named = BTreeMap::new();
            Root { number: 64, yes: true, timeout, kind, domains, items, named }
        }
    }

    impl ConfigSpec for Root {
        fn validate(&self) -> Result<(), Invalid> {
            Ok(())
        }
    }

    #[test]
    fn errors_state_expected_and_actual_values() {
        for (yaml, expected) in [
            ("number: s3cret", "number: expected a non-negative integer, such as 64, not text"),
            ("number: -1", "number: expected a non-negative integer, such as 64, not the number -1"),
            ("yes: 7", "yes: expected true or false, not the number 7"),
            ("timeout: [1]", "timeout: expected a duration like 30s or 1m30s, not a list"),
            (
                "timeout: soon",
                "timeout: \"soon\" is not a valid duration; write it like 500ms, 30s, 1m30s or 2h",
            ),
            ("domains: 1.5", "domains: expected a list, such as [\"example.com\"], not the number 1.5"),
            ("items: {a: b}", "items: expected a list, not keys and values"),
            ("items: [true]", "items[0]: expected keys and values, not true"),
            ("items: [{}]", "items[0].addr: is missing; set a value, such as \"localhost:4000\""),
            ("named: {x: {}}", "named.x.addr: is missing; set a value, such as \"localhost:4000\""),
            ("kind: htpp", "kind: unknown value `htpp`; did you mean `http`?"),
            ("kind: udp", "kind: unknown value `udp`; expected one of: http, tcp"),
            ("items: [{adr: 1}]", "items[0].adr: unknown key; did you mean `addr`?"),
            (
                "zzz: 1",
                "zzz: unknown key; expected one of: number, yes, timeout, kind, domains, items, named",
            ),
        ] {
            let root = serde_yaml::from_str(yaml).expect(yaml);
            let error = crate::typed::deserialize::from_value::<Root>(&root, None).expect_err(yaml);
            assert_eq!(with_key(invalid::<Root>(&error)), expected, "{yaml}");
        }
    }
}
