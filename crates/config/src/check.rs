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
use crate::error::ConfigError;
use crate::keys;
use crate::load::finish;
use crate::positions::Places;
use crate::references::{self, MOST};
use crate::terminal::escape;
use crate::typed::paths::PathSetting;
use crate::warnings::file_warnings;

/// The result of checking a configuration file.
pub struct CheckResult<T> {
    /// The configuration without its invalid keys. `None` if no valid configuration remains.
    pub config: Option<T>,
    /// The errors, in file order.
    pub mistakes: Vec<ConfigError>,
    /// The warnings.
    pub notes: Vec<String>,
    /// The positions of the keys.
    pub places: Places,
    /// The files and directories that the configuration refers to.
    pub paths: Vec<PathSetting>,
}

/// Checks a configuration as a command would, ignoring flags and environment overrides, and reports all errors.
pub fn check_all<T: ConfigSpec>(path: &Path, expand: bool) -> CheckResult<T> {
    let mut parsed = match document::parse::<T>(path, expand) {
        Ok(parsed) => parsed,
        Err(mistake) => {
            let (notes, places, paths) = Default::default();
            return CheckResult { config: None, mistakes: vec![mistake], notes, places, paths };
        }
    };
    // Taken before expansion: a secret that comes from a variable is not in the file.
    let written = parsed.places();
    // Only warnings, since the variables may be set where the command actually runs.
    let mut notes: Vec<_> = parsed.files.iter().flat_map(|file| references::notes(file, expand)).collect();
    notes.extend(parsed.files.iter().flat_map(|file| file.warnings.clone()));
    parsed.fill();
    let places = parsed.places();
    let (loaded, search) = search(&places, &parsed);
    let (config, paths) = loaded.unzip();
    let wrong = search.cut.into_iter().filter(|cut| cut.follows.is_none()).map(|cut| cut.mistake);
    let mut mistakes: Vec<_> = search.told.into_iter().chain(wrong).collect();
    sort(&mut mistakes, &places);
    // The source text and the value tree may fail at different keys first, so an error can be found twice.
    mistakes.dedup_by_key(|mistake| mistake.to_string());
    if let Some(config) = &config {
        notes.extend(file_warnings(&written, config));
    }
    let notes = notes.iter().map(|note| escape(note)).collect();
    CheckResult { config, mistakes, notes, places, paths: paths.unwrap_or_default() }
}

/// A key that must be removed for the rest of the document to be valid.
pub(crate) struct Cut {
    /// The key, with the list indexes of the original document.
    pub(crate) key: String,
    pub(crate) mistake: ConfigError,
    /// The index of the earlier removal that caused this error, if any.
    pub(crate) follows: Option<usize>,
}

/// Returns the removals in the order found, and the errors that no removal resolves.
pub(crate) fn cuts_of<T: ConfigSpec>(places: &Places, parsed: &Document) -> (Vec<Cut>, Vec<ConfigError>) {
    let (_, search) = search::<T>(places, parsed);
    (search.cut, search.told)
}

/// Sorts errors by file and position.
pub(crate) fn sort(mistakes: &mut [ConfigError], places: &Places) {
    let file = |path: &PathBuf| places.files.iter().position(|file| file.path == *path);
    mistakes.sort_by_key(|mistake| match mistake {
        ConfigError::File { path, at, .. } => (file(path), *at),
        _ => (Some(usize::MAX), None),
    });
}

/// A configuration and the paths in it.
type Loaded<T> = (T, Vec<PathSetting>);

fn search<'p, T: ConfigSpec>(places: &'p Places, parsed: &Document) -> (Option<Loaded<T>>, Search<'p>) {
    let (mut root, told) = parsed.whole(places);
    let mut search = Search { places, cut: Vec::new(), told };
    // The source text of a single file gives exact positions, which merging loses.
    let first = match &parsed.files[..] {
        [only] => only.mistyped::<T>(),
        _ => None,
    };
    (search.run::<T>(&mut root, first), search)
}

struct Search<'p> {
    places: &'p Places,
    cut: Vec<Cut>,
    /// Errors that no removal resolves.
    told: Vec<ConfigError>,
}

impl Search<'_> {
    /// Removes invalid keys until the rest loads. `first` replaces the first error.
    fn run<T: ConfigSpec>(&mut self, root: &mut Value, mut first: Option<ConfigError>) -> Option<Loaded<T>> {
        loop {
            let Invalid { key, message } =
                match finish(root, |key| self.places.file_of(&self.as_written(key))) {
                    Ok(loaded) => return Some(loaded),
                    Err(invalid) => invalid,
                };
            if self.cut.len() == MOST {
                let message =
                    format!("has more errors than the {MOST} that were found; fix these and run again");
                self.told.push(ConfigError::Invalid(Invalid::new("configuration", message)));
                return None;
            }
            let named = self.as_written(&key);
            let error =
                first.take().unwrap_or_else(|| self.places.mistake(&named, &format!("{named}: {message}")));
            let follows = self.cause(&named, &error);
            // If the key is absent, remove its closest parent.
            let Some(key) = successors(Some(key.as_str()), |key| parent(key)).find(|key| cut(root, key))
            else {
                self.told.extend(follows.is_none().then_some(error));
                return None;
            };
            self.cut.push(Cut { key: self.as_written(key), mistake: error, follows });
        }
    }

    /// Returns the index of the earlier removal that caused this error, if any.
    fn cause(&self, key: &str, error: &ConfigError) -> Option<usize> {
        let message = error.to_string();
        self.cut.iter().position(|Cut { key: cut, .. }| {
            let below =
                cut.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
            below || message.split_once(": ").is_some_and(|(_, words)| names(words, cut, key))
        })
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
            let mut gone: Vec<usize> =
                self.cut.iter().filter_map(|cut| item_of(&cut.key, &written)).collect();
            gone.sort_unstable();
            for gone in gone {
                if gone <= index {
                    index += 1;
                }
            }
            written.push_str(&format!("[{index}]"));
        }
        written
    }
}

/// Returns the index if the key is an item of `list`: 1 for `plugins[1]` and `plugins`.
fn item_of(cut: &str, list: &str) -> Option<usize> {
    cut.strip_prefix(list)?.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
}

/// Whether the error message for `key` mentions the removed key.
fn names(words: &str, cut: &str, key: &str) -> bool {
    // A top-level key could match an ordinary word of the message.
    cut != key && cut.contains('.') && words.contains(cut)
}

/// Returns the parent of a key: `a.b[1]` for `a.b[1].c`, then `a.b`. `None` for a top-level key.
fn parent(key: &str) -> Option<&str> {
    key.rfind(['.', '[']).map(|at| &key[..at])
}

/// Removes a key or a list item. Returns whether it was present.
pub(crate) fn cut(root: &mut Value, key: &str) -> bool {
    let (parent, last) = key.rsplit_once('.').unwrap_or(("", key));
    let Some(parent) = keys::lookup_mut(root, parent) else { return false };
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
    fn what_is_taken_out_of_a_list_keeps_its_number() {
        let mut root: Value = serde_yaml::from_str("a: {b: [0, 1, 2, 3]}\nc: 1").unwrap();
        let mut search = Search { places: &Places::default(), cut: Vec::new(), told: Vec::new() };
        for (now, written) in
            [("a.b[1]", "a.b[1]"), ("a.b[1]", "a.b[2]"), ("a.b[0]", "a.b[0]"), ("a.b[0]", "a.b[3]")]
        {
            assert_eq!(search.as_written(now), written);
            assert!(cut(&mut root, now));
            let mistake = ConfigError::Invalid(Invalid::new(written, ""));
            search.cut.push(Cut { key: written.into(), mistake, follows: None });
        }
        assert!(cut(&mut root, "c") && !cut(&mut root, "c") && !cut(&mut root, "a.b[0]"));
    }
}
