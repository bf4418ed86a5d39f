//! The `include` key, which splits a configuration across files. Lists are concatenated, sections are merged, and a
//! scalar may be set in only one file.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use piko_units::ConfigSpec;
use piko_units::file::expand_home;
use serde_json::Value as Json;
use serde_yaml::Value;

use crate::error::ConfigError;
use crate::expand;
use crate::file::{Context, File};
use crate::flags::Flags;
use crate::input::limits::MAX_INCLUDES;
use crate::keys;

/// A file-level directive, not a key of any configuration type.
pub(crate) const KEY: &str = "include";

/// Removes `include` from a file and returns the files it names, in list order. A directory's files are sorted by name.
pub(crate) fn take(file: &mut File) -> Result<Vec<PathBuf>, ConfigError> {
    let named = take_entries(file);
    let dir = file.path.parent().unwrap_or(Path::new(""));
    let mut paths = Vec::new();
    let mut seen = HashSet::new();
    for (at, name) in named.iter().enumerate() {
        let Some(name) = name.as_str() else {
            return Err(file_error(file, "include: expected a file or a directory, or a list of them"));
        };
        let path = dir.join(expand_home(Path::new(name)));
        let found = match path.is_dir() {
            true => yaml_files_in(&path),
            false => std::fs::metadata(&path).map(|_| vec![path.clone()]),
        };
        let found =
            found.map_err(|e| file_error(file, &format!("include[{at}]: {}: {e}", path.display())))?;
        if let Some(duplicate) = found.iter().find(|path| !seen.insert((*path).clone())) {
            return Err(file_error(
                file,
                &format!("include[{at}]: {} is included twice", duplicate.display()),
            ));
        }
        paths.extend(found);
        if paths.len() > MAX_INCLUDES {
            return Err(file_error(
                file,
                &format!("include[{at}]: exceeds the limit of {MAX_INCLUDES} files"),
            ));
        }
    }
    Ok(paths)
}

/// The configuration file of a command, and the files and directories that it includes, even if they are invalid.
pub fn sources<T: ConfigSpec>(flags: &Flags<T>) -> Vec<PathBuf> {
    let Some(path) = flags.path().map(PathBuf::from) else { return Vec::new() };
    let Ok(mut file) = File::parse::<T>(&path, &Context::new::<T>(flags.expands())) else {
        return vec![path];
    };
    let entries = take_entries(&mut file);
    let dir = file.path.parent().unwrap_or(Path::new(""));
    let included =
        entries.iter().filter_map(Value::as_str).map(|name| dir.join(expand_home(Path::new(name))));
    included.chain([file.path.clone()]).collect()
}

/// The files that one of [`sources`] stands for at present.
///
/// # Errors
/// If it is a directory that cannot be listed.
pub fn files_of_source(source: &Path) -> std::io::Result<Vec<PathBuf>> {
    if source.is_dir() { yaml_files_in(source) } else { Ok(vec![source.to_owned()]) }
}

/// Removes `include` from a file and returns its entries, with variables expanded.
fn take_entries(file: &mut File) -> Vec<Value> {
    let Some(mut named) = keys::take(&mut file.root, KEY) else { return Vec::new() };
    expand::fill(&mut named, None, &Json::Null, &file.references);
    match named {
        Value::Null => Vec::new(),
        Value::Sequence(items) => items,
        one => vec![one],
    }
}

/// Lists the `.yaml` and `.yml` files of a directory, skipping hidden files and editor backups.
fn yaml_files_in(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if !hidden && path.extension().is_some_and(|end| end == "yaml" || end == "yml") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// # Errors
/// If an included file has includes of its own. Nesting would obscure the origin of values and allow cycles.
pub(crate) fn reject_nested(file: &File, by: &Path) -> Result<(), ConfigError> {
    match file.root.get(KEY) {
        None => Ok(()),
        Some(_) => {
            let by = by.display();
            Err(file_error(
                file,
                &format!("include: nested includes are not supported; list these files in {by}"),
            ))
        }
    }
}

fn file_error(file: &File, message: &str) -> ConfigError {
    ConfigError::File { path: file.path.clone(), at: file.position(KEY), message: message.to_owned() }
}

/// Merges `more` into `all`. Returns the keys that are set in both, which keep their first value.
pub(crate) fn add(all: &mut Value, more: &Value) -> Vec<String> {
    let mut duplicates = Vec::new();
    merge_at(all, more, "", &mut duplicates);
    duplicates
}

fn merge_at(all: &mut Value, more: &Value, key: &str, duplicates: &mut Vec<String>) {
    match (all, more) {
        (_, Value::Null) => {}
        (all @ Value::Null, more) => *all = more.clone(),
        (Value::Sequence(all), Value::Sequence(more)) => all.extend(more.iter().cloned()),
        (Value::Mapping(all), Value::Mapping(more)) => {
            for (name, value) in more {
                let key = keys::below(key, name.as_str().unwrap_or_default());
                merge_at(all.entry(name.clone()).or_insert(Value::Null), value, &key, duplicates);
            }
        }
        _ => duplicates.push(key.to_owned()),
    }
}
