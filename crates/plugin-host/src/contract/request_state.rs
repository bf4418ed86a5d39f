//! Values that hooks carry through one request, and fields for its access log line.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::contract::bindings::api::types::EditError;

/// Maximum length of the key of a value or a log field, in bytes.
const MAX_KEY: usize = 64;
const MAX_VALUES: usize = 64;
/// Maximum size of all values in bytes.
const MAX_BYTES: usize = 256 << 10;
const MAX_LOG_FIELDS: usize = 16;
/// Maximum size of one log field in bytes.
const MAX_LOG_VALUE: usize = 256;

/// The state of one request, shared by all plugins that see it.
#[derive(Debug, Clone, Default)]
pub struct RequestState {
    /// Values from `set-state`.
    pub values: BTreeMap<String, Bytes>,
    /// Values from `set-log-field`.
    pub log_fields: BTreeMap<String, String>,
}

impl RequestState {
    /// Copies the entries of `other` that differ from `base`. Those that would exceed a limit are skipped.
    pub(crate) fn merge(&mut self, other: &RequestState, base: Option<&RequestState>) {
        for (key, value) in &other.values {
            if base.is_none_or(|base| base.values.get(key) != Some(value)) {
                let _ = self.set(key.clone(), value.clone());
            }
        }
        for (key, value) in &other.log_fields {
            if base.is_none_or(|base| base.log_fields.get(key) != Some(value)) {
                let _ = self.set_log_field(key.clone(), value.clone());
            }
        }
    }

    pub(crate) fn set(&mut self, key: String, value: Bytes) -> Result<(), EditError> {
        if key.is_empty() || key.len() > MAX_KEY {
            return Err(EditError::InvalidName);
        }
        let others = || self.values.iter().filter(|(other, _)| **other != key).map(|(_, value)| value.len());
        if others().count() >= MAX_VALUES || others().sum::<usize>() + value.len() > MAX_BYTES {
            return Err(EditError::TooLarge);
        }
        self.values.insert(key, value);
        Ok(())
    }

    pub(crate) fn set_log_field(&mut self, key: String, value: String) -> Result<(), EditError> {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if key.is_empty() || key.len() > MAX_KEY || !key.chars().all(is_name_char) {
            return Err(EditError::InvalidName);
        }
        let is_full = self.log_fields.len() >= MAX_LOG_FIELDS && !self.log_fields.contains_key(&key);
        if is_full || value.len() > MAX_LOG_VALUE {
            return Err(EditError::TooLarge);
        }
        self.log_fields.insert(key, value);
        Ok(())
    }
}
