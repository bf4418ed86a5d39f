//! Deserialization of keys whose default allows more than any of their values.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// Rejects a key without a value, as left by an empty variable or by commenting out its last item.
pub(super) fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    let value = Option::deserialize(deserializer)?;
    value.ok_or_else(|| D::Error::custom("has no value, so it restricts nothing; add one, or remove the key"))
}
