//! Slips in the YAML that leave a key without its value, where the key would then be ignored without a word.
//!
//! `{cache-control: no-cache, no-store}` has the key `no-store`, and `secret: !abc` has a tag and no secret.

use std::cell::OnceCell;
use std::collections::HashSet;

use piko_units::Invalid;
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::inline_secrets::holds_secret;
use crate::keys::{self, below};
use crate::stray_secrets::NO_VALUE;

/// Rejects the first such slip in `value`, which is at `path` and was parsed from `text`. The error quotes no value.
pub(crate) fn reject(value: &Value, schema: &Json, path: &str, text: &str) -> Result<(), Invalid> {
    let source = Source { text, keys_with_colon: OnceCell::new() };
    source.check(value, schema, path)
}

/// The text of a tree, which tells `{a}` from `{a: }` and `&a` from nothing.
struct Source<'t> {
    text: &'t str,
    keys_with_colon: OnceCell<HashSet<&'t str>>,
}

impl Source<'_> {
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
            if holds_secret(name) && (is_tag || self.has_only_anchor(name)) {
                return Err(Invalid::new(below(path, name), "text that begins with ! or & needs quotes"));
            }
            return Ok(());
        }
        // An unknown key of a section is reported together with the known ones.
        let entry_schema = &schema["additionalProperties"];
        if !entry_schema.is_object() {
            return Ok(());
        }
        if name.contains(':') || (keys::takes(entry_schema, "string") && !self.has_colon_after(name)) {
            return Err(Invalid::new(path, NO_VALUE));
        }
        Ok(())
    }

    /// Whether the text has this key with one word as its value, which starts with `&`.
    fn has_only_anchor(&self, name: &str) -> bool {
        self.text.split(&format!("{name}: &")).skip(1).any(|rest| {
            let value = rest.split([',', '}', '#', '\n']).next().unwrap_or_default();
            !value.trim_end().contains(' ')
        })
    }

    fn has_colon_after(&self, name: &str) -> bool {
        let all = self.keys_with_colon.get_or_init(|| {
            let mut pieces = self.text.split(':');
            // No colon follows the last piece.
            pieces.next_back();
            let entries = pieces.filter_map(|piece| piece.rsplit([',', '{', '\n']).next());
            entries.map(|entry| entry.trim_matches([' ', '\t', '-', '"', '\''])).collect()
        });
        all.contains(name)
    }
}
