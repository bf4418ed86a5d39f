//! Old spellings of keys. Neither spelling takes precedence: two different values are an error.

use piko_units::HumanDuration;
use serde_yaml::Value;

use crate::expand::{self, Reference};
use crate::input::yaml;
use crate::keys;

/// The old and the current spelling of a key.
pub(crate) type Alias = (&'static str, &'static str);

/// Moves values from old spellings to current ones. Returns the aliases that were in use.
///
/// # Errors
/// The first alias whose two spellings have different values.
pub(crate) fn rename(
    root: &mut Value,
    aliases: &[Alias],
    references: &[Reference],
) -> Result<Vec<Alias>, Alias> {
    let mut renamed = Vec::new();
    for &(old, current) in aliases {
        let Some(value) = keys::take_pruning(root, old) else { continue };
        let text = |value| yaml::scalar_text(value).map(|text| expand::expanded(&text, references));
        match keys::lookup(root, current).filter(|other| !other.is_null()) {
            None => keys::put(root, current, value),
            Some(other) if value.is_null() || *other == value => {}
            Some(other) if text(other).zip(text(&value)).is_some_and(|(a, b)| is_same(&a, &b)) => {}
            Some(_) => return Err((old, current)),
        }
        renamed.push((old, current));
    }
    Ok(renamed)
}

/// Whether two texts are one value, as `60s` and `1m` are.
pub(crate) fn is_same(a: &str, b: &str) -> bool {
    a == b || a.parse::<HumanDuration>().is_ok_and(|a| b.parse() == Ok(a))
}

/// The message for a spelling that contradicts `other`. It shows neither value, as they may be secrets.
pub(crate) fn conflict(other: &str) -> String {
    format!("is the same setting as {other}, which has a different value; remove one of the two")
}
