//! Slips in the YAML that leave a key without its value, where the key would then be ignored without a word.
//!
//! `{cache-control: no-cache, no-store}` has the key `no-store`, and `secret: !abc` has a tag and no secret.

use std::cell::OnceCell;

use piko_units::Invalid;
use serde_json::Value as Json;
use serde_yaml::Value;

use super::written_keys::WrittenKeys;
use crate::inline_secrets::holds_secret;
use crate::keys::{self, below};
use crate::stray_secrets::NO_VALUE;

/// Rejects the first such slip in `value`, which is at `path` and was parsed from `text`. The error quotes no value.
pub(crate) fn reject(value: &Value, schema: &Json, path: &str, text: &str) -> Result<(), Invalid> {
    let source = Source { text, written_keys: OnceCell::new() };
    source.check(value, schema, path)
}

/// The text of a tree, which tells `{a}` from `{a: }` and `&a` from nothing.
struct Source<'t> {
    text: &'t str,
    written_keys: OnceCell<WrittenKeys<'t>>,
}

impl<'t> Source<'t> {
    /// Indexes the text on first use, since most texts have no empty entry.
    fn written_keys(&self) -> &WrittenKeys<'t> {
        self.written_keys.get_or_init(|| WrittenKeys::of(self.text))
    }

    fn check(&self, value: &Value, schema: &Json, path: &str) -> Result<(), Invalid> {
        // Without a schema, the value is free-form, like a plugin's configuration.
        if !schema.is_object() {
            return Ok(());
        }
        for (index, item) in value.as_sequence().into_iter().flatten().enumerate() {
            self.check(item, &schema["items"], &format!("{path}[{index}]"))?;
        }
        for (name, entry) in value.as_mapping().into_iter().flatten() {
            let name = name.as_str().unwrap_or_default();
            if entry.is_mapping() || entry.is_sequence() {
                self.check(entry, keys::field(schema, name), &below(path, name))?;
            } else if entry.is_null() {
                self.check_empty_entry(name, entry, schema, path)?;
            }
        }
        Ok(())
    }

    /// Checks an entry without a value in the mapping at `path`, which has this schema.
    fn check_empty_entry(&self, name: &str, entry: &Value, schema: &Json, path: &str) -> Result<(), Invalid> {
        if schema["properties"][name].is_object() {
            let is_tag = matches!(entry, Value::Tagged(_));
            if holds_secret(name) && (is_tag || self.written_keys().has_only_anchor(name)) {
                return Err(Invalid::new(below(path, name), "text that begins with ! or & needs quotes"));
            }
            return Ok(());
        }
        // An unknown key of a section is reported together with the known ones.
        let entry_schema = &schema["additionalProperties"];
        if !entry_schema.is_object() {
            return Ok(());
        }
        let has_colon = self.written_keys().placement(name).is_some();
        if name.contains(':') || (keys::takes(entry_schema, "string") && !has_colon) {
            return Err(Invalid::new(path, NO_VALUE));
        }
        Ok(())
    }
}
