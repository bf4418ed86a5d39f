//! One configuration file: parsed, with old spellings and switches translated.

use std::path::{Path, PathBuf};

use piko_units::ConfigSpec;
use piko_units::file::expand_home;
use serde_json::Value as Json;
use serde_yaml::{Mapping, Value};

use crate::blank::Contents;
use crate::compat::aliases::{self, Alias};
use crate::compat::{removed, switches};
use crate::error::{ConfigError, position_suffix};
use crate::expand::{self, Reference};
use crate::foreign::Tool;
use crate::input::limits::Budget;
use crate::input::yaml;
use crate::line_index::{LineIndex, Position};
use crate::stray_secrets::describe_type_error;
use crate::typed::{deserialize, scalars};
use crate::{keys, lost_values, messages, text};

/// State shared by the files of one configuration.
pub(crate) struct Context {
    pub(crate) schema: Json,
    budget: Budget,
    expand_env: bool,
}

impl Context {
    pub(crate) fn new<T: ConfigSpec>(expand_env: bool) -> Context {
        Context { schema: keys::inlined::<T>(), budget: Budget::default(), expand_env }
    }
}

/// One file in current spellings. References are not expanded yet.
#[derive(Clone)]
pub(crate) struct File {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    pub(crate) lines: LineIndex,
    pub(crate) root: Value,
    pub(crate) contents: Contents,
    /// The same tree with numbers in place of references.
    pub(crate) plain: Option<Value>,
    pub(crate) references: Vec<Reference>,
    /// The old spellings that it uses.
    pub(crate) renamed: Vec<Alias>,
    /// Settings that are ignored, each with its position.
    pub(crate) warnings: Vec<String>,
}

impl File {
    /// Reads one file, without its includes.
    pub(crate) fn parse<T: ConfigSpec>(path: &Path, context: &Context) -> Result<File, ConfigError> {
        let path = &expand_home(path).into_owned();
        let mut text = text::read_within(path, &context.budget)?;
        let file_error = |at, message| ConfigError::File { path: path.clone(), at, message };
        let foreign = |tool: Tool| {
            let name = tool.name();
            let path = path.display();
            file_error(
                None,
                format!("this is a configuration file for {name}; `piko migrate {path}` translates it"),
            )
        };
        if let Some(tool) = Tool::of_text(&text) {
            return Err(foreign(tool));
        }
        let mut references = Vec::new();
        if context.expand_env {
            (text, references) = expand::mark(&text, |name| std::env::var(name).ok());
        }
        let mut root = text::parse_yaml(path, &text, &context.budget)?;
        let contents = Contents::of(&root);
        if root.is_null() {
            root = Value::Mapping(Mapping::new());
        }
        if !root.is_mapping() {
            return Err(file_error(
                Some(Position { line: 1, column: 1 }),
                "expected keys and values, such as `proxy: {bind_addr: \":8000\"}`".into(),
            ));
        }
        if let Some(tool) = Tool::of(&root) {
            return Err(foreign(tool));
        }
        let lines = LineIndex::of(&text);
        let position =
            |key: &str| format!("{}{}", path.display(), position_suffix(lines.nearest(key).as_ref()));
        let renamed = aliases::rename(&mut root, T::ALIASES, &references).map_err(|(old, current)| {
            let other = format!("{current} ({})", position(current));
            file_error(lines.nearest(old), format!("{old}: {}", aliases::conflict(&other)))
        })?;
        let mut ignored = removed::take::<T>(&mut root);
        switches::translate(&mut root, &context.schema, "", &mut ignored)
            .and_then(|()| lost_values::reject(&root, &context.schema, "", &text))
            .map_err(|e| file_error(lines.nearest(&e.key), format!("{}: {}", e.key, e.message)))?;
        scalars::coerce(&mut root, &context.schema);
        let warnings = ignored.iter().map(|(key, why)| format!("{}: {key}: {why}", position(key))).collect();
        let plain = unquoted::<T>(&text, &references);
        Ok(File { path: path.clone(), text, lines, root, contents, plain, references, renamed, warnings })
    }

    /// The first unknown key, or value that its type rejects.
    pub(crate) fn first_type_error<T: ConfigSpec>(&self) -> Option<ConfigError> {
        let e = deserialize::from_value::<T>(&self.root, None).err()?;
        let key = messages::key_of(&e);
        let invalid = describe_type_error(&e, &keys::inlined::<T>(), &self.root, Some(&self.text));
        Some(ConfigError::File {
            path: self.path.clone(),
            at: self.position_of_type_error::<T>(&key),
            message: messages::with_key(invalid),
        })
    }

    fn position_of_type_error<T: ConfigSpec>(&self, key: &str) -> Option<Position> {
        // The parser knows positions inside `{…}`, provided that the text as written fails at the same key.
        let e = self.references.is_empty().then(|| serde_yaml::from_str::<T>(&self.text).err()).flatten();
        let exact = e
            .filter(|e| messages::key_of(&messages::type_error(e)) == key)
            .and_then(|e| yaml::position_of(&e));
        exact.or_else(|| self.position(key))
    }

    /// The position of a key under the spelling that the file uses, or of the section that should hold it.
    pub(crate) fn position(&self, key: &str) -> Option<Position> {
        self.lines.nearest_spelling(key, &self.renamed)
    }
}

/// Parses the tree that shows which references are unquoted. Without it, all count as quoted.
fn unquoted<T: ConfigSpec>(text: &str, references: &[Reference]) -> Option<Value> {
    if references.is_empty() {
        return None;
    }
    let mut plain = yaml::parse(&expand::numbered(text, references), &Budget::default()).ok()?;
    yaml::merge(&mut plain, "").ok()?;
    for (old, current) in T::ALIASES {
        if let Some(value) = keys::take(&mut plain, old) {
            keys::put(&mut plain, current, value);
        }
    }
    Some(plain)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
