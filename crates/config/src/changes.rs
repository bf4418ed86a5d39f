//! Detection of keys that changed in the file while the process was running.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use piko_units::Invalid;
use serde_yaml::Value;

use crate::blank::Contents;
use crate::error::ConfigError;
use crate::include;
use crate::keys::below;
use crate::positions::Positions;

/// A snapshot of a file's keys and values. It contains secrets, so values are never exposed.
#[derive(Clone)]
pub struct FileKeys {
    values: BTreeMap<String, Value>,
    /// The main file and those that it includes.
    files: BTreeMap<PathBuf, Contents>,
}

impl FileKeys {
    pub(crate) fn of(root: &Value, positions: &Positions) -> FileKeys {
        let mut values = BTreeMap::new();
        leaves("", root, &mut values);
        let files = positions.files.iter().map(|file| (file.path.clone(), file.contents)).collect();
        FileKeys { values, files }
    }

    /// Checks that a reload loses no settings by accident. `applied` is the snapshot that is in effect.
    ///
    /// # Errors
    /// If a file had settings and is now blank, or if all settings are gone and no file says `{}`.
    pub fn check_not_emptied(&self, applied: &FileKeys) -> Result<(), ConfigError> {
        for (path, contents) in &self.files {
            if *contents == Contents::Blank && applied.files.get(path) == Some(&Contents::Settings) {
                let message = "the configuration file is now empty; restore it, or write `{}` in it if that is intended";
                return Err(ConfigError::File { path: path.clone(), at: None, message: message.to_owned() });
            }
        }
        // The files of an included directory can vanish without any of them being blank.
        let is_deliberate = self.files.values().any(|contents| *contents == Contents::DeliberatelyEmpty);
        if self.values.is_empty() && !applied.values.is_empty() && !is_deliberate {
            let message =
                "no settings are left; restore the files, or include one with `{}` if that is intended";
            return Err(ConfigError::Invalid(Invalid::new(include::KEY, message)));
        }
        Ok(())
    }

    /// Returns the keys that were changed, added or removed. A list counts as one key.
    pub fn changed(&self, now: &FileKeys) -> Vec<String> {
        let either = self.values.keys().chain(now.values.keys()).collect::<BTreeSet<_>>();
        either.into_iter().filter(|key| self.values.get(*key) != now.values.get(*key)).cloned().collect()
    }
}

fn leaves(path: &str, value: &Value, all: &mut BTreeMap<String, Value>) {
    match value.as_mapping() {
        Some(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                leaves(&below(path, name.as_str().unwrap_or_default()), value, all);
            }
        }
        _ if path.is_empty() => {}
        _ => {
            all.insert(path.to_owned(), value.clone());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn detects_changed_added_and_removed_keys() {
        let snapshot = |text: &str| FileKeys::of(&serde_yaml::from_str(text).unwrap(), &Positions::default());
        let before = snapshot("a: {b: 1, c: [1, 2]}\nd: x\nsame: 1");
        let after = snapshot("a: {b: 2, c: [1]}\ne: {f: y}\nsame: 1");
        assert_eq!(before.changed(&after), ["a.b", "a.c", "d", "e.f"]);
        assert_eq!(before.changed(&before), [""; 0]);
    }
}
