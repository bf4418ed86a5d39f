//! A mapping of another tool's file that records which keys were translated.
//!
//! Every key that is left over counts as a protection, unless the translator lists it as harmless. So a key that this
//! version has never heard of, or a known key with an unexpected type, cannot open a service.

use std::cell::RefCell;

use piko_config::{scalar_text, switch};
use serde_yaml::Value;

use crate::agent::{Agent, clip};

/// Keys that do not affect access, separated by spaces, and a hint for them. A key that ends in `*` is a prefix.
pub(crate) type Harmless = (&'static str, &'static str);

pub(crate) const NO_EQUIVALENT: &str = "has no equivalent";
pub(crate) const UNTRANSLATED: &str = "is not translated, and may have restricted access";
pub(crate) const USE_TOKEN: &str = "agents authenticate with a token of your own (`piko token new`)";
pub(crate) const TCP_ONLY: &str = "is for TCP only here; an HTTP service reads `X-Forwarded-For`";

pub(crate) struct Section<'v> {
    value: &'v Value,
    /// Precedes a key in messages.
    prefix: String,
    used: RefCell<Vec<&'static str>>,
}

impl<'v> Section<'v> {
    pub(crate) fn new(value: &'v Value, prefix: impl Into<String>) -> Self {
        Section { value, prefix: prefix.into(), used: RefCell::default() }
    }

    /// An item of a list, named after its key `name_key`, or else its position.
    pub(crate) fn item(value: &'v Value, list: &str, index: usize, name_key: &'static str) -> Self {
        let prefix = match value.get(name_key).and_then(scalar_text) {
            Some(name) => format!("{list}.{}.", clip(&name)),
            None => format!("{list}[{index}]."),
        };
        Section::new(value, prefix)
    }

    /// The section's own name in messages.
    pub(crate) fn name(&self) -> &str {
        self.prefix.strip_suffix('.').unwrap_or(&self.prefix)
    }

    pub(crate) fn key(&self, key: &str) -> String {
        format!("{}{}", self.prefix, clip(key))
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.value.get(key).is_some_and(|value| !is_empty(value))
    }

    /// Reads a key. It counts as translated only if `read` accepts its value.
    pub(crate) fn take<R>(&self, key: &'static str, read: impl FnOnce(&'v Value) -> Option<R>) -> Option<R> {
        let found = read(self.value.get(key)?)?;
        self.used.borrow_mut().push(key);
        Some(found)
    }

    /// Drops keys without a message.
    pub(crate) fn ignore(&self, keys: &[&'static str]) {
        self.used.borrow_mut().extend(keys);
    }

    pub(crate) fn text(&self, key: &'static str) -> Option<String> {
        self.take(key, scalar_text).filter(|text| !text.is_empty())
    }

    pub(crate) fn flag(&self, key: &'static str) -> Option<bool> {
        self.take(key, |value| switch(&scalar_text(value)?))
    }

    /// A list of scalars, or a single one.
    pub(crate) fn texts(&self, key: &'static str) -> Vec<String> {
        let mut all = self.take(key, texts).unwrap_or_default();
        all.retain(|text| !text.is_empty());
        all
    }

    pub(crate) fn list(&self, key: &'static str) -> &'v [Value] {
        self.take(key, Value::as_sequence).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn section(&self, key: &'static str) -> Section<'v> {
        let value = self.take(key, |value| value.is_mapping().then_some(value));
        Section::new(value.unwrap_or(&Value::Null), format!("{}.", self.key(key)))
    }

    /// Reports every key that was not translated.
    pub(crate) fn finish(&self, agent: &mut Agent, harmless: &[Harmless]) {
        let used = self.used.borrow();
        for (key, value) in self.value.as_mapping().into_iter().flatten() {
            let key = key.as_str().unwrap_or_default();
            // By the convention of Compose, a top-level `x-…` holds anchors. Those are expanded by now.
            if used.contains(&key) || is_empty(value) || self.prefix.is_empty() && key.starts_with("x-") {
                continue;
            }
            let matches =
                |known: &str| known.strip_suffix('*').map_or(known == key, |start| key.starts_with(start));
            match harmless.iter().find(|(keys, _)| keys.split_whitespace().any(matches)) {
                Some((_, hint)) => agent.note(format!("{}: {hint}", self.key(key))),
                None => agent.protection(self.key(key), UNTRANSLATED),
            }
        }
    }
}

pub(crate) fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::Sequence(items) => items.iter().map(scalar_text).collect(),
        one => Some(vec![scalar_text(one)?]),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Sequence(items) => items.is_empty(),
        Value::Mapping(fields) => fields.is_empty(),
        _ => false,
    }
}
