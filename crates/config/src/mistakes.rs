//! All mistakes of a file, not the first alone.
//!
//! Types and checks stop at what is wrong first. So that is told, taken out of the document, and the rest looked at
//! again, until nothing is wrong any more. What only follows from a mistake that was told is not told: a secret that
//! was taken out is missing, but the file has one.

use std::iter::successors;
use std::path::{Path, PathBuf};

use piko_units::{ConfigSpec, Invalid};
use serde_yaml::Value;

use crate::document::{self, Document};
use crate::error::ConfigError;
use crate::keys;
use crate::load::finish;
use crate::places::Places;
use crate::references::{self, MOST};
use crate::terminal::escape;
use crate::typed::paths::PathSetting;
use crate::warnings::file_warnings;

/// What became of a file that was looked at.
pub struct CheckResult<T> {
    /// What it says, without what is wrong in it. `None`: nothing can be read.
    pub config: Option<T>,
    /// What is wrong, in the order of the file.
    pub mistakes: Vec<ConfigError>,
    /// What is no mistake, but ought to be known to its owner.
    pub notes: Vec<String>,
    /// Where its keys are.
    pub places: Places,
    /// The files and folders that it names.
    pub paths: Vec<PathSetting>,
}

/// Looks at a configuration as a command would, environment and flags aside.
pub fn check_all<T: ConfigSpec>(path: &Path, expand: bool) -> CheckResult<T> {
    let mut parsed = match document::parse::<T>(path, expand) {
        Ok(parsed) => parsed,
        Err(mistake) => {
            let (notes, places, paths) = Default::default();
            return CheckResult { config: None, mistakes: vec![mistake], notes, places, paths };
        }
    };
    // Before variables are put in: a secret that one of them holds is not in the file.
    let written = parsed.places();
    // No mistakes here: variables may be set where the command runs.
    let mut notes: Vec<_> = parsed.files.iter().flat_map(|file| references::notes(file, expand)).collect();
    notes.extend(parsed.files.iter().flat_map(|file| file.warnings.clone()));
    parsed.fill();
    let places = parsed.places();
    let (loaded, search) = search(&places, &parsed);
    let (config, paths) = loaded.unzip();
    let wrong = search.cut.into_iter().filter(|cut| cut.follows.is_none()).map(|cut| cut.mistake);
    let mut mistakes: Vec<_> = search.told.into_iter().chain(wrong).collect();
    sort(&mut mistakes, &places);
    // Of two mistakes, the file's text may name one first, and what is left of it the other.
    mistakes.dedup_by_key(|mistake| mistake.to_string());
    if let Some(config) = &config {
        notes.extend(file_warnings(&written, config));
    }
    let notes = notes.iter().map(|note| escape(note)).collect();
    CheckResult { config, mistakes, notes, places, paths: paths.unwrap_or_default() }
}

/// What has to be taken out of a document for the rest to be right.
pub(crate) struct Cut {
    /// As it is named in the file.
    pub(crate) key: String,
    pub(crate) mistake: ConfigError,
    /// The cut before, by its number, that alone makes this one a mistake.
    pub(crate) follows: Option<usize>,
}

/// What is wrong, in the order in which it was found, and the mistakes for which nothing can be taken out.
pub(crate) fn cuts_of<T: ConfigSpec>(places: &Places, parsed: &Document) -> (Vec<Cut>, Vec<ConfigError>) {
    let (_, search) = search::<T>(places, parsed);
    (search.cut, search.told)
}

/// Puts mistakes in the order of the files.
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
    // A file's own text knows places that are lost once several are one.
    let first = match &parsed.files[..] {
        [only] => only.mistyped::<T>(),
        _ => None,
    };
    (search.run::<T>(&mut root, first), search)
}

struct Search<'p> {
    places: &'p Places,
    cut: Vec<Cut>,
    /// Mistakes for which nothing could be taken out.
    told: Vec<ConfigError>,
}

impl Search<'_> {
    /// What is left is right. `first` replaces the first error.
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
            // What is not there is missing in what should hold it.
            let Some(key) = successors(Some(key.as_str()), |key| parent(key)).find(|key| cut(root, key))
            else {
                self.told.extend(follows.is_none().then_some(error));
                return None;
            };
            self.cut.push(Cut { key: self.as_written(key), mistake: error, follows });
        }
    }

    /// What was taken out, if a mistake only says that it is missing.
    fn cause(&self, key: &str, error: &ConfigError) -> Option<usize> {
        let message = error.to_string();
        self.cut.iter().position(|Cut { key: cut, .. }| {
            let below =
                cut.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
            below || message.split_once(": ").is_some_and(|(_, words)| names(words, cut, key))
        })
    }

    /// A key of what is left, as the file counts: items that were taken out are still in it.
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

/// `plugins[1]` of the list `plugins`: 1.
fn item_of(cut: &str, list: &str) -> Option<usize> {
    cut.strip_prefix(list)?.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
}

/// Do the words of a mistake at `key` name the key that was taken out?
fn names(words: &str, cut: &str, key: &str) -> bool {
    // A name without a section may be any word.
    cut != key && cut.contains('.') && words.contains(cut)
}

/// What holds a key: `a.b[1]` for `a.b[1].c`, and `a.b` for that. `None`: the document.
fn parent(key: &str) -> Option<&str> {
    key.rfind(['.', '[']).map(|at| &key[..at])
}

/// Takes a key out of a document; of a list, the item.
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
