//! Mapping from configuration keys to their file, line and column.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use piko_units::{Invalid, UnexpandedSecret, reference_in};
use serde_yaml::Value;

use crate::blank::Contents;
use crate::compat::aliases::Alias;
use crate::error::ConfigError;
use crate::keys;
use crate::line_index::{LineIndex, Position};
use crate::messages::{UnknownKey, with_key};
use crate::stray_secrets::redact_unknown;

/// The positions of the keys in all files of a configuration.
#[derive(Default)]
pub struct Positions {
    pub(crate) files: Vec<Source>,
    /// For each top-level list, the file and the index in that file of every item.
    items: HashMap<String, Vec<(usize, usize)>>,
}

/// A file as it was read.
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    pub(crate) lines: LineIndex,
    pub(crate) renamed: Vec<Alias>,
    /// The content, in current spellings.
    pub(crate) root: Value,
    pub(crate) contents: Contents,
}

/// A key, resolved to the file that contains it.
pub(crate) struct ResolvedKey<'p> {
    pub(crate) source: &'p Source,
    /// Indexes are relative to that file: its `listeners[0]` may be the third listener overall.
    pub(crate) key: String,
    /// False if only a parent of the key is present.
    pub(crate) is_present: bool,
}

impl<'p> ResolvedKey<'p> {
    /// The key's value in its file.
    pub(crate) fn value(&self) -> Option<&'p Value> {
        keys::find(&self.source.root, &self.key)
    }

    /// The key's value, if that is a string.
    pub(crate) fn text(&self) -> Option<&'p str> {
        self.value()?.as_str()
    }
}

impl Positions {
    pub(crate) fn new(files: Vec<Source>) -> Positions {
        let mut items: HashMap<String, Vec<_>> = HashMap::new();
        for (file, source) in files.iter().enumerate() {
            for (name, value) in source.root.as_mapping().into_iter().flatten() {
                if let (Some(name), Some(list)) = (name.as_str(), value.as_sequence()) {
                    items.entry(name.into()).or_default().extend((0..list.len()).map(|index| (file, index)));
                }
            }
        }
        Positions { files, items }
    }

    /// The file that sets a key.
    pub(crate) fn file_of(&self, key: &str) -> Option<&Path> {
        self.find(key).filter(|resolved| resolved.is_present).map(|resolved| resolved.source.path.as_path())
    }

    /// `FILE:LINE:COLUMN` of a key, or of the section that it would be in.
    pub fn show(&self, key: &str) -> Option<String> {
        let resolved = self.find(key)?;
        let path = resolved.source.path.display();
        Some(match self.position(&resolved) {
            Some(position) => format!("{path}:{position}"),
            None => path.to_string(),
        })
    }

    /// Builds an error at the position of `key`. The message must start with the key.
    pub(crate) fn error(&self, key: &str, message: &str) -> ConfigError {
        let Some(resolved) = self.find(key) else { return ConfigError::Invalid(Invalid::new(key, message)) };
        // Make list indexes relative to the file.
        let mut message =
            if key.is_empty() { message.to_owned() } else { message.replacen(key, &resolved.key, 1) };
        // Errors about secrets already include this hint. serde does not preserve their type.
        let has_hint = message.contains(&UnexpandedSecret.to_string());
        if let Some(reference) = resolved.text().and_then(reference_in).map(crate::expand::shown)
            && !has_hint
        {
            message += &format!(" ({reference} is not expanded without --config.expand-env)");
        }
        ConfigError::File { path: resolved.source.path.clone(), at: self.position(&resolved), message }
    }

    /// Like [`Positions::error`], for an unknown key, whose name may be part of a secret.
    pub(crate) fn unknown_key_error(&self, key: &str, unknown: &UnknownKey, message: &str) -> ConfigError {
        let mut error = self.error(key, message);
        if let ConfigError::File { message, .. } = &mut error
            && let Some(ResolvedKey { source, key, .. }) = self.find(key)
            && let Some(redacted) = redact_unknown(&key, unknown, &source.root, Some(&source.text))
        {
            *message = with_key(redacted);
        }
        error
    }

    /// Returns all positions of a key: a list may be spread over several files.
    pub(crate) fn all(&self, key: &str) -> Vec<String> {
        let has = |source: &&Source| keys::find(&source.root, key).is_some();
        let show = |source: &Source| {
            let path = source.path.display();
            self.position_in(source, key).map_or_else(|| path.to_string(), |at| format!("{path}:{at}"))
        };
        self.files.iter().filter(has).map(show).collect()
    }

    /// Finds the file that contains the key, or its closest parent.
    pub(crate) fn find(&self, key: &str) -> Option<ResolvedKey<'_>> {
        // With one file for each listener, searching all files for each of them would take quadratic time.
        let (first, rest) = key.split_at(key.find('.').unwrap_or(key.len()));
        let (list, index) = keys::part(first);
        match index.and_then(|index| self.items.get(list)?.get(index)) {
            Some(&(file, index)) => {
                Positions::find_in(&self.files[file..=file], &format!("{list}[{index}]{rest}"))
            }
            None => Positions::find_in(&self.files, key),
        }
    }

    fn find_in<'p>(files: &'p [Source], key: &str) -> Option<ResolvedKey<'p>> {
        let mut candidates: Vec<(&Source, &Value)> = files.iter().map(|file| (file, &file.root)).collect();
        let mut written = String::new();
        let mut is_present = true;
        for part in parts_of(files, key) {
            let (name, index) = keys::part(part);
            let below: Vec<_> =
                candidates.iter().filter_map(|(file, value)| Some((*file, value.get(name)?))).collect();
            is_present &= !below.is_empty();
            if is_present {
                candidates = below;
            }
            if !written.is_empty() {
                written.push('.');
            }
            written.push_str(name);
            let Some(mut index) = index else { continue };
            if is_present {
                // Lists from several files are concatenated.
                for (file, list) in candidates.clone() {
                    let items = list.as_sequence().map_or(&[][..], Vec::as_slice);
                    if let Some(item) = items.get(index) {
                        candidates = vec![(file, item)];
                        break;
                    }
                    index -= items.len();
                }
            }
            written.push_str(&format!("[{index}]"));
        }
        let (source, _) = candidates.first()?;
        Some(ResolvedKey { source, key: written, is_present })
    }

    fn position(&self, resolved: &ResolvedKey) -> Option<Position> {
        self.position_in(resolved.source, &resolved.key)
    }

    fn position_in(&self, source: &Source, key: &str) -> Option<Position> {
        source.lines.nearest_spelling(key, &source.renamed)
    }
}

/// Splits a key as the file that has the most of it does. The rest of the key is split at every dot.
fn parts_of<'k>(files: &[Source], key: &'k str) -> Vec<&'k str> {
    for (start, rest) in keys::splits(key).rev() {
        if let Some(mut parts) = files.iter().find_map(|file| keys::parts_in(&file.root, start)) {
            parts.extend(rest.into_iter().flat_map(|rest| rest.split('.')));
            return parts;
        }
    }
    key.split('.').collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_the_file_that_has_it() {
        let file = |path: &str, text: &str| Source {
            contents: Contents::Settings,
            text: String::new(),
            path: path.into(),
            lines: LineIndex::of(text),
            renamed: vec![("old.b", "new.b")],
            root: serde_yaml::from_str(text).unwrap(),
        };
        let positions = Positions::new(vec![
            file("a", "old:\n  b: 1\nlist:\n  - x: 1\n  - x: 2\n"),
            file("b", "list:\n  - x: 3\n    y: 1\nmore: {c: 1}\n"),
            file("c", "list: []\n"),
            file("d", "ids:\n  t:\n    auth:\n      k: 1\n  t.auth:\n    auth:\n      k: 2\n"),
        ]);
        for (key, at) in [
            ("list[1].x", "a:5:5"),
            ("list[2].y", "b:3:5"),
            ("list[2].missing", "b:2:5"),
            ("more.c", "b:4:1"),
            ("new.b", "a:2:3"),
            ("ids.t.auth.k", "d:4:7"),
            ("ids.t.auth.auth.k", "d:7:7"),
            ("nowhere", "a"),
        ] {
            assert_eq!(positions.show(key).as_deref(), Some(at), "{key}");
        }
        assert_eq!(positions.all("list"), ["a:3:1", "b:1:1", "c:1:1"]);
        let message = positions.error("list[2].y", "list[2].y: is wrong").to_string();
        assert_eq!(message, "config: b:3:5: list[0].y: is wrong");
    }
}
