//! Detection of keys that changed in the file while the process was running.

use std::collections::BTreeMap;

use serde_yaml::Value;

use crate::keys::below;

/// A snapshot of a file's keys and values. It contains secrets, so values are never exposed.
pub struct FileKeys(BTreeMap<String, Value>);

impl FileKeys {
    pub(crate) fn of(root: &Value) -> FileKeys {
        let mut all = BTreeMap::new();
        leaves("", root, &mut all);
        FileKeys(all)
    }

    /// Whether the file was empty or absent.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys that were changed, added or removed. A list counts as one key.
    pub fn changed(&self, now: &FileKeys) -> Vec<String> {
        let either = self.0.keys().chain(now.0.keys()).collect::<std::collections::BTreeSet<_>>();
        either.into_iter().filter(|key| self.0.get(*key) != now.0.get(*key)).cloned().collect()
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
        let snapshot = |text: &str| {
            let mut all = BTreeMap::new();
            leaves("", &serde_yaml::from_str(text).unwrap(), &mut all);
            FileKeys(all)
        };
        let before = snapshot("a: {b: 1, c: [1, 2]}\nd: x\nsame: 1");
        let after = snapshot("a: {b: 2, c: [1]}\ne: {f: y}\nsame: 1");
        assert_eq!(before.changed(&after), ["a.b", "a.c", "d", "e.f"]);
        assert_eq!(before.changed(&before), [""; 0]);
    }
}
