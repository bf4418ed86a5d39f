//! Collection of all errors in a configuration.
//!
//! Deserialization and validation stop at the first error. The check therefore records it, removes the offending key
//! and repeats until the rest is valid. Follow-on errors are suppressed: a removed secret is not also reported as
//! missing.

use std::iter::successors;
use std::path::{Path, PathBuf};

use piko_units::{ConfigSpec, Invalid};
use serde_yaml::Value;

use crate::document::{self, Document};
use crate::empty::token_key_owner;
use crate::error::ConfigError;
use crate::load::{Overrides, Rejected, finish, located};
use crate::positions::Positions;
use crate::references::{self, MAX_REPORTED};
use crate::terminal::escape;
use crate::typed::paths::PathSetting;
use crate::warnings::{blank_files, file_warnings};
use crate::{keys, structured};

/// The result of checking a configuration file.
pub struct CheckResult<T> {
    /// The configuration without its invalid keys. `None` if no valid configuration remains.
    pub config: Option<T>,
    /// The errors, in file order.
    pub errors: Vec<ConfigError>,
    /// The errors that would stop a command in this environment, but not where more variables are set.
    pub environment_errors: Vec<ConfigError>,
    /// The warnings.
    pub warnings: Vec<String>,
    /// The positions of the keys.
    pub positions: Positions,
    /// The files and directories that the configuration refers to.
    pub paths: Vec<PathSetting>,
}

/// Checks a configuration as a command would, and reports all errors. The warnings take the environment
/// overrides into account, but the resulting configuration does not have them.
pub fn check_all<T: ConfigSpec>(path: &Path, expand: bool) -> CheckResult<T> {
    let mut parsed = match document::parse::<T>(path, expand) {
        Ok(parsed) => parsed,
        Err(error) => {
            return CheckResult {
                config: None,
                errors: vec![error],
                environment_errors: Vec::new(),
                warnings: Vec::new(),
                positions: Positions::default(),
                paths: Vec::new(),
            };
        }
    };
    // Taken before expansion: a secret that comes from a variable is not in the file.
    let written = parsed.positions();
    let unset = parsed.files.iter().flat_map(references::unset).filter(|unset| unset.affects_access);
    let mut environment_errors: Vec<_> = unset.map(ConfigError::from).collect();
    let mut warnings: Vec<_> =
        parsed.files.iter().flat_map(|file| references::warnings(file, expand)).collect();
    warnings.extend(parsed.files.iter().flat_map(|file| file.warnings.clone()));
    warnings.extend(blank_files(&parsed.files));
    parsed.fill();
    let positions = parsed.positions();
    let (loaded, search) = search(&positions, &parsed);
    let (config, paths) = loaded.unzip();
    let mut config_warnings = Vec::new();
    if let Some(config) = &config {
        config_warnings = file_warnings(&written, config);
        config_warnings.retain(|warning| !search.has_changed_subject_of(warning));
    }
    let independent =
        search.removed.into_iter().filter(|removal| removal.caused_by.is_none()).map(|removal| removal.error);
    let mut errors: Vec<_> = search.unresolved.into_iter().chain(independent).collect();
    sort(&mut errors, &positions);
    // The source text and the value tree may fail at different keys first, so an error can be found twice.
    errors.dedup_by_key(|error| error.to_string());
    if let Some(config) = &config
        && errors.is_empty()
    {
        let (mut root, _) = parsed.merge(&positions);
        let overrides = match Overrides::apply::<T>(&mut root, &positions, None) {
            Ok(overrides) => overrides,
            Err(error) => {
                // An invalid variable is not a fault of the file.
                environment_errors.push(error);
                Overrides::default()
            }
        };
        if expand {
            environment_errors.extend(structured::check_references::<T>().err());
        }
        errors.extend(overrides.check_guards::<T>(&root).err());
        let complete = |config: &T| config.validate_complete().map_err(|e| located(e, &positions));
        if overrides.keys.is_empty() {
            environment_errors.extend(complete(config).err());
        } else {
            match overrides.finish::<T>(&root, &positions) {
                Ok(overridden) => {
                    environment_errors.extend(complete(&overridden).err());
                    // A variable may open a port that the file closes, or supply the key that the file lacks.
                    config_warnings = file_warnings(&written, &overridden);
                    let json = serde_json::to_value(&overridden).unwrap_or_default();
                    config_warnings.extend(structured::warnings(&keys::of::<T>(), &json));
                }
                Err(error) => environment_errors.push(error),
            }
        }
    }
    warnings.extend(config_warnings);
    let warnings = warnings.iter().map(|note| escape(note)).collect();
    CheckResult { config, errors, environment_errors, warnings, positions, paths: paths.unwrap_or_default() }
}

/// A key that must be removed for the rest of the document to be valid.
pub(crate) struct Removal {
    /// The key, with the list indexes of the original document.
    pub(crate) key: String,
    pub(crate) error: ConfigError,
    pub(crate) is_unknown_key: bool,
    /// The index of the earlier removal that caused this error, if any.
    pub(crate) caused_by: Option<usize>,
}

/// Returns the removals in the order found, and the errors that no removal resolves.
pub(crate) fn find_removals<T: ConfigSpec>(
    positions: &Positions,
    parsed: &Document,
) -> (Vec<Removal>, Vec<ConfigError>) {
    let (_, search) = search::<T>(positions, parsed);
    (search.removed, search.unresolved)
}

/// Sorts errors by file and position.
pub(crate) fn sort(errors: &mut [ConfigError], positions: &Positions) {
    let file = |path: &PathBuf| positions.files.iter().position(|file| file.path == *path);
    errors.sort_by_key(|error| match error {
        ConfigError::File { path, at, .. } => (file(path), *at),
        _ => (Some(usize::MAX), None),
    });
}

/// A configuration and the paths in it.
type Loaded<T> = (T, Vec<PathSetting>);

fn search<'p, T: ConfigSpec>(positions: &'p Positions, parsed: &Document) -> (Option<Loaded<T>>, Search<'p>) {
    let (mut root, unresolved) = parsed.merge(positions);
    let mut search = Search { positions, removed: Vec::new(), unresolved };
    // The source text of a single file gives exact positions, which merging loses.
    let first = match &parsed.files[..] {
        [only] => only.first_type_error::<T>(),
        _ => None,
    };
    (search.run::<T>(&mut root, first), search)
}

struct Search<'p> {
    positions: &'p Positions,
    removed: Vec<Removal>,
    /// Errors that no removal resolves.
    unresolved: Vec<ConfigError>,
}

impl Search<'_> {
    /// Removes invalid keys until the rest loads. `first` replaces the first error.
    fn run<T: ConfigSpec>(&mut self, root: &mut Value, mut first: Option<ConfigError>) -> Option<Loaded<T>> {
        loop {
            let Rejected { invalid: Invalid { key, message }, unknown_key } =
                match finish(root, |key| self.positions.file_of(&self.as_written(key))) {
                    Ok(loaded) => return Some(loaded),
                    Err(rejected) => rejected,
                };
            if self.removed.len() == MAX_REPORTED {
                let message = format!(
                    "has more errors than the {MAX_REPORTED} that were found; fix these and run again"
                );
                self.unresolved.push(ConfigError::Invalid(Invalid::new("configuration", message)));
                return None;
            }
            let named = self.as_written(&key);
            let message = format!("{named}: {message}");
            let error = first.take().unwrap_or_else(|| match &unknown_key {
                Some(unknown) => self.positions.unknown_key_error(&named, unknown, &message),
                None => self.positions.error(&named, &message),
            });
            let is_unknown_key = unknown_key.is_some();
            let caused_by = self.cause(&named, &error);
            // If the key is absent, remove its closest parent.
            let Some(key) =
                successors(Some(key.as_str()), |key| parent(key)).find(|key| remove_key(root, key))
            else {
                self.unresolved.extend(caused_by.is_none().then_some(error));
                return None;
            };
            self.removed.push(Removal { key: self.as_written(key), error, is_unknown_key, caused_by });
        }
    }

    /// Returns the index of the earlier removal that caused this error, if any.
    fn cause(&self, key: &str, error: &ConfigError) -> Option<usize> {
        let message = error.to_string();
        self.removed.iter().position(|Removal { key: removed, .. }| {
            let below =
                removed.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
            below || message.split_once(": ").is_some_and(|(_, text)| mentions(text, removed, key))
        })
    }

    /// Whether a warning is about a section that has lost a valid key because of an error elsewhere, or about an `auth`
    /// section that has lost any key. Such a port only appears to be open.
    fn has_changed_subject_of(&self, warning: &str) -> bool {
        let Some((key, _)) = warning.split_once(": ") else { return false };
        let key = self.as_written(key);
        // A warning about an empty token key says that its whole section has none.
        if let Some(owner) = token_key_owner(&key).or_else(|| key.strip_suffix(".auth")) {
            let section = format!("{owner}.auth.");
            if self.removed.iter().any(|removal| removal.key.starts_with(&section)) {
                return true;
            }
        }
        let mut lost = self.removed.iter().filter(|removal| parent(&removal.key) == Some(&key));
        lost.any(|removal| removal.caused_by.is_some())
    }

    /// Maps list indexes in `key` back to the original document, accounting for removed items.
    fn as_written(&self, key: &str) -> String {
        let mut written = String::new();
        for part in key.split('.') {
            if !written.is_empty() {
                written.push('.');
            }
            let (name, index) = keys::part(part);
            written.push_str(name);
            let Some(mut index) = index else { continue };
            let mut removed_indexes: Vec<usize> =
                self.removed.iter().filter_map(|removal| item_of(&removal.key, &written)).collect();
            removed_indexes.sort_unstable();
            for removed_index in removed_indexes {
                if removed_index <= index {
                    index += 1;
                }
            }
            written.push_str(&format!("[{index}]"));
        }
        written
    }
}

/// Returns the index if the key is an item of `list`: 1 for `plugins[1]` and `plugins`.
fn item_of(removed: &str, list: &str) -> Option<usize> {
    removed.strip_prefix(list)?.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
}

/// Whether the error message for `key` mentions the removed key, or asks for a token key where one was removed.
fn mentions(message: &str, removed: &str, key: &str) -> bool {
    // A top-level key could match an ordinary word of the message.
    if removed == key || !removed.contains('.') {
        return false;
    }
    let asks_for_key =
        token_key_owner(removed).is_some_and(|port| message.ends_with(&format!("set {port}.auth")));
    asks_for_key || message.contains(removed)
}

/// Returns the parent of a key: `a.b[1]` for `a.b[1].c`, then `a.b`. `None` for a top-level key.
fn parent(key: &str) -> Option<&str> {
    key.rfind(['.', '[']).map(|at| &key[..at])
}

/// Removes a key or a list item. Returns whether it was present.
pub(crate) fn remove_key(root: &mut Value, key: &str) -> bool {
    let Some(parts) = keys::parts_in(root, key) else { return false };
    let Some((last, above)) = parts.split_last() else { return false };
    let Some(parent) = above.iter().try_fold(root, |at, part| keys::child_mut(at, part)) else {
        return false;
    };
    match keys::part(last) {
        (name, None) => parent.as_mapping_mut().is_some_and(|all| all.shift_remove(name).is_some()),
        (name, Some(index)) => match parent.get_mut(name).and_then(Value::as_sequence_mut) {
            Some(list) if index < list.len() => {
                list.remove(index);
                true
            }
            _ => false,
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn removed_items_keep_their_original_index() {
        let mut root: Value = serde_yaml::from_str("a: {b: [0, 1, 2, 3]}\nc: 1").unwrap();
        let mut search =
            Search { positions: &Positions::default(), removed: Vec::new(), unresolved: Vec::new() };
        for (now, written) in
            [("a.b[1]", "a.b[1]"), ("a.b[1]", "a.b[2]"), ("a.b[0]", "a.b[0]"), ("a.b[0]", "a.b[3]")]
        {
            assert_eq!(search.as_written(now), written);
            assert!(remove_key(&mut root, now));
            let error = ConfigError::Invalid(Invalid::new(written, ""));
            search.removed.push(Removal {
                key: written.into(),
                error,
                is_unknown_key: false,
                caused_by: None,
            });
        }
        assert!(
            remove_key(&mut root, "c") && !remove_key(&mut root, "c") && !remove_key(&mut root, "a.b[0]")
        );
    }
}
