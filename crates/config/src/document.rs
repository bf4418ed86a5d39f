//! A configuration document: the main file merged with the files it includes.

use std::borrow::Cow;
use std::path::Path;

use piko_units::ConfigSpec;
use serde_json::Value as Json;
use serde_yaml::{Mapping, Value};

use crate::error::ConfigError;
use crate::file::{Context, File};
use crate::flags::Flags;
use crate::positions::{Positions, Source};
use crate::references::{MAX_REPORTED, unset};
use crate::{expand, include};

/// A parsed configuration: the main file first, then its includes.
#[derive(Clone)]
pub(crate) struct Document {
    pub(crate) files: Vec<File>,
    pub(crate) schema: Json,
}

/// Parses the file that the flags name, if they name one.
pub(crate) fn of_flags<T: ConfigSpec>(flags: &Flags<T>) -> Result<Option<Document>, ConfigError> {
    flags.path().map(|path| parse::<T>(Path::new(&path), flags.expands())).transpose()
}

/// Reads the file and its includes, and translates old spellings. Types are not checked yet.
pub(crate) fn parse<T: ConfigSpec>(path: &Path, expand_env: bool) -> Result<Document, ConfigError> {
    let context = Context::new::<T>(expand_env);
    let mut first = File::parse::<T>(path, &context)?;
    let included = include::take(&mut first)?;
    let mut files = vec![first];
    for included in included {
        let file = File::parse::<T>(&included, &context)?;
        include::reject_nested(&file, path)?;
        files.push(file);
    }
    Ok(Document { files, schema: context.schema })
}

impl Document {
    /// Expands and type-checks the files. Returns the configuration in current spellings, with the positions of its keys.
    pub(crate) fn resolve<T: ConfigSpec>(&self) -> Result<(Value, Positions), ConfigError> {
        if let Some(unsafe_reference) = self.files.iter().flat_map(unset).find(|unset| unset.affects_access) {
            return Err(unsafe_reference.into());
        }
        // Warnings need the files as they are written, so references are expanded in a copy.
        let mut filled = Cow::Borrowed(self);
        if self.files.iter().any(|file| !file.references.is_empty()) {
            filled.to_mut().fill();
        }
        if let Some(error) = filled.files.iter().find_map(File::first_type_error::<T>) {
            return Err(error);
        }
        let positions = filled.positions();
        let (root, conflicts) = filled.merge(&positions);
        match conflicts.into_iter().next() {
            Some(error) => Err(error),
            None => Ok((root, positions)),
        }
    }

    /// Expands variable references.
    pub(crate) fn fill(&mut self) {
        for file in self.files.iter_mut().filter(|file| !file.references.is_empty()) {
            expand::fill(&mut file.root, file.plain.as_ref(), &self.schema, &file.references);
        }
    }

    /// Builds the map from keys to positions.
    pub(crate) fn positions(&self) -> Positions {
        let source = |file: &File| Source {
            path: file.path.clone(),
            text: file.text.clone(),
            lines: file.lines.clone(),
            renamed: file.renamed.clone(),
            root: file.root.clone(),
            contents: file.contents,
        };
        Positions::new(self.files.iter().map(source).collect())
    }

    /// Merges all files. Also returns an error for each key that is set in two of them.
    pub(crate) fn merge(&self, positions: &Positions) -> (Value, Vec<ConfigError>) {
        let mut root = Value::Mapping(Mapping::new());
        let mut errors = Vec::new();
        for file in &self.files {
            for key in include::add(&mut root, &file.root).into_iter().take(MAX_REPORTED - errors.len()) {
                let defined_at = positions.all(&key);
                let first = defined_at.first().map_or("another file", String::as_str);
                let at = file.position(&key);
                let message = format!("{key}: is already set in {first}; remove one of the two");
                errors.push(ConfigError::File { path: file.path.clone(), at, message });
            }
        }
        (root, errors)
    }
}
