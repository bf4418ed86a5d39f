//! Configuration that arrives over the network. It is read like a file's, but can name no file and no variable.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::path::PathBuf;

use piko_units::{Invalid, reference_in};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::input::limits::Budget;
use crate::input::yaml;
use crate::stray_secrets::{DuplicateKey, describe_type_error};
use crate::typed::{deserialize, scalars};
use crate::{keys, lost_values, messages};

/// Reads values of the type `T`.
pub struct Fragment<T> {
    schema: Json,
    of: PhantomData<fn() -> T>,
}

impl<T: JsonSchema> Default for Fragment<T> {
    fn default() -> Self {
        Fragment { schema: keys::inlined::<T>(), of: PhantomData }
    }
}

impl<T: DeserializeOwned> Fragment<T> {
    /// Parses JSON or YAML within the input limits. Scalars are interpreted by the types of their keys, but not checked.
    ///
    /// # Errors
    /// The position of a syntax error, or the limit that the text exceeds.
    pub fn parse(&self, text: &[u8]) -> Result<Json, String> {
        let text = str::from_utf8(text).map_err(|_| "is not UTF-8 text")?.trim_start_matches('\u{FEFF}');
        let mut value = match yaml::parse_json(text, &Budget::default()) {
            Some(parsed) => parsed.map_err(|limit| limit.to_string())?,
            None => self.parse_yaml(text)?,
        };
        yaml::merge(&mut value, "").map_err(messages::with_key)?;
        scalars::coerce(&mut value, &self.schema);
        serde_json::to_value(value).map_err(|e| e.to_string())
    }

    fn parse_yaml(&self, text: &str) -> Result<Value, String> {
        let value = yaml::parse(text, &Budget::default()).map_err(|error| describe(error, text))?;
        lost_values::reject(&value, &self.schema, "", text).map_err(messages::with_key)?;
        Ok(value)
    }

    /// Checks the types of a value from [`Fragment::parse`].
    ///
    /// # Errors
    /// If a key is unknown, has the wrong type, or names a file or a variable.
    pub fn read(&self, json: &Json) -> Result<T, Invalid> {
        // The text of a fixed response may be a script.
        let has_variable =
            |key: &str, text: &str| reference_in(text).is_some() && !key.ends_with(".respond.body");
        if let Some((key, _)) = keys::strings(json, &has_variable).into_iter().next() {
            return Err(Invalid::new(
                key,
                "names a variable, which only a configuration file can; write its value",
            ));
        }
        let value: Value = serde_yaml::to_value(json).map_err(|e| Invalid::new("", e.to_string()))?;
        let file_key = RefCell::new(None);
        let refuse = |key: &str, _: &str| {
            file_key.borrow_mut().get_or_insert_with(|| key.to_owned());
            PathBuf::new()
        };
        let read = deserialize::from_value(&value, Some(&refuse));
        match file_key.into_inner() {
            Some(key) => {
                Err(Invalid::new(key, "names a file, which only a configuration file can; set it there"))
            }
            None => read.map_err(|error| describe_type_error(&error, &self.schema, &value, None)),
        }
    }
}

fn describe(error: yaml::Error, text: &str) -> String {
    let (mut message, mut at) = match error {
        yaml::Error::Syntax(error) => (messages::describe_syntax_error(&error), yaml::position_of(&error)),
        yaml::Error::Limit(limit, at) => (limit.to_string(), at),
    };
    if let Some(duplicate) = DuplicateKey::of(&message, text) {
        at = duplicate.position.or(at);
        if let Some(redacted) = duplicate.redacted {
            message = messages::with_key(redacted);
        }
    }
    at.map_or_else(|| message.clone(), |at| format!("line {}, column {}: {message}", at.line, at.column))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields, default)]
    struct Example {
        name: String,
        file: Option<PathBuf>,
    }

    #[test]
    fn json_and_yaml_are_read_like_a_file() {
        let fragment = Fragment::<Example>::default();
        for (text, name) in [("name: 1.10", "1.10"), ("\u{FEFF}{\t\"name\": \"\\ud83d\\ude00\"}", "😀")] {
            assert_eq!(fragment.parse(text.as_bytes()), Ok(json!({ "name": name })));
        }
        assert!(fragment.parse(br#"{"name": "a", "name": "b"}"#).unwrap_err().contains("duplicate"));
        assert!(fragment.parse(&[b'['; 100_000]).unwrap_err().contains("nested deeper"));
    }

    #[test]
    fn the_rest_of_a_secret_is_not_named_as_a_key() {
        let fragment = Fragment::<Example>::default();
        let json = fragment.parse(b"{name: https://user:pass,hunter2}").unwrap();
        let unknown = format!("{:?}", fragment.read(&json).unwrap_err());
        let duplicate = fragment.parse(b"{name: https://user:pass,hunter2,hunter2}").unwrap_err();
        for error in [unknown, duplicate] {
            assert!(error.contains("needs quotes") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn an_ordinary_unknown_key_is_named() {
        for (json, name) in [
            (json!({ "name": "https://a.test/", "status-code": 301 }), "status-code"),
            (json!({ "name": "https://a.test/", "statusCode": 301 }), "statusCode"),
            (json!({ "password": null }), "password"),
        ] {
            assert_eq!(Fragment::<Example>::default().read(&json).unwrap_err().key, name);
        }
    }

    #[test]
    fn a_duplicate_key_is_reported_on_its_own_line() {
        let error = Fragment::<Example>::default().parse(b"name: a\nfile: b\nname: c\n").unwrap_err();
        assert!(error.starts_with("line 3, column 1: duplicate"), "{error}");
    }

    #[test]
    fn files_and_variables_are_refused() {
        let error = |json| Fragment::<Example>::default().read(&json).unwrap_err();
        assert!(error(json!({ "file": "/etc/passwd" })).message.contains("names a file"));
        assert!(error(json!({ "name": "${HOME}" })).message.contains("names a variable"));
        assert_eq!(error(json!({ "nmae": "a" })), Invalid::new("nmae", "unknown key; did you mean `name`?"));
    }
}
