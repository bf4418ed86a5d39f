//! Layering of file, environment and flags into one validated configuration.

use std::cell::RefCell;
use std::net::Ipv6Addr;
use std::path::Path;

use piko_units::{ConfigSpec, Invalid};
use serde_yaml::{Mapping, Value};

use crate::changes::FileKeys;
use crate::compat::{aliases, switches};
use crate::document::{self, Document};
use crate::empty::{self, EmptyOverride};
use crate::error::ConfigError;
use crate::flags::Flags;
use crate::inline_secrets::{reject_paths_as_secrets, reject_secrets_as_paths};
use crate::input::yaml;
use crate::keys::{self, Key, Shape};
use crate::positions::Positions;
use crate::stray_secrets::describe_type_error;
use crate::typed::paths::{self, PathSetting};
use crate::typed::{deserialize, scalars};
use crate::{messages, misspelled, structured};

/// The configuration of a command: file, then environment, then flags; validated.
pub fn load<T: ConfigSpec>(flags: &Flags<T>) -> Result<T, ConfigError> {
    Ok(load_with_keys(flags)?.0)
}

/// Like [`load`], but also returns a snapshot of the file, which is empty if there is none.
pub fn load_with_keys<T: ConfigSpec>(flags: &Flags<T>) -> Result<(T, FileKeys), ConfigError> {
    load_from(flags, document::of_flags(flags)?.as_ref())
}

/// Like [`load_with_keys`], for a file that is already parsed.
pub(crate) fn load_from<T: ConfigSpec>(
    flags: &Flags<T>,
    document: Option<&Document>,
) -> Result<(T, FileKeys), ConfigError> {
    let (config, file_keys, positions) = layered(flags, document)?;
    config.validate_complete().map_err(|e| located(e, &positions))?;
    Ok((config, file_keys))
}

/// The keys that variables and flags set, as a file would have them. It includes secrets.
pub fn overrides<T: ConfigSpec>(flags: &Flags<T>) -> Result<Value, ConfigError> {
    let mut root = Value::Mapping(Mapping::new());
    Overrides::apply(&mut root, &Positions::default(), Some(flags))?;
    Ok(root)
}

/// Applies all layers. The result is valid, but may be incomplete.
pub(crate) fn layered<T: ConfigSpec>(
    flags: &Flags<T>,
    document: Option<&Document>,
) -> Result<(T, FileKeys, Positions), ConfigError> {
    let (mut root, positions) = match document {
        Some(document) => document.resolve::<T>()?,
        None => (Value::Mapping(Mapping::new()), Positions::default()),
    };
    let file_keys = FileKeys::of(&root, &positions);
    for key in &flags.ignored_keys {
        keys::take(&mut root, key);
    }
    let overrides = Overrides::apply(&mut root, &positions, Some(flags))?;
    overrides.check_guards::<T>(&root)?;
    if flags.expands() {
        structured::check_references::<T>()?;
    }
    for (section, enabled) in flags.tls_switches() {
        keys::put(&mut root, &format!("{section}.enabled"), enabled.into());
        if let Some(Value::Mapping(tls)) = keys::lookup_mut(&mut root, &section) {
            switches::tls_enabled(tls, &section, &mut Vec::new()).map_err(ConfigError::Invalid)?;
        }
    }
    Ok((overrides.finish(&root, &positions)?, file_keys, positions))
}

/// The keys that variables and flags set.
#[derive(Default)]
pub(crate) struct Overrides {
    pub(crate) keys: Vec<String>,
    empty: Vec<EmptyOverride>,
}

impl Overrides {
    /// Applies the environment to `root`, and then the flags.
    pub(crate) fn apply<T: ConfigSpec>(
        root: &mut Value,
        positions: &Positions,
        flags: Option<&Flags<T>>,
    ) -> Result<Overrides, ConfigError> {
        let mut overrides = Overrides::default();
        let all = keys::of::<T>();
        let typed = |key: &Key| flags.map(|flags| from_flags(flags, key)).unwrap_or_default();
        let is_alternative = |key: &&Key| T::ALTERNATIVES.contains(&key.path.as_str());
        let is_chosen = all.iter().filter(is_alternative).flat_map(typed).any(|flag| !flag.text().is_empty());
        for key in all {
            let mut below = in_file(root, positions, &key);
            let mut variables = from_env::<T>(&key);
            // An empty variable still clears the file's value.
            variables.retain(|variable| !(is_chosen && is_alternative(&&key)) || variable.text().is_empty());
            for layer in [variables, typed(&key)] {
                let Some(setting) = agreed(layer)? else { continue };
                refuse_clearing(&setting, below.as_ref())?;
                let replaces_value = empty::has_value(root, &key.path);
                set::<T>(root, &key, &setting)?;
                // `[]` and `{}` are deliberate.
                let is_deliberate =
                    key.shape == Shape::Structs && keys::lookup(root, &key.path) != Some(&Value::Null);
                if !is_deliberate && !empty::has_value(root, &key.path) {
                    let origin = setting.origin.clone();
                    overrides.empty.push(EmptyOverride { key: key.clone(), origin, replaces_value });
                }
                overrides.keys.push(key.path.clone());
                below = Some(setting);
            }
        }
        Ok(overrides)
    }

    /// Rejects a variable or flag that would disable a guard. `root` has all layers applied.
    pub(crate) fn check_guards<T: ConfigSpec>(&self, root: &Value) -> Result<(), ConfigError> {
        empty::check(root, &self.empty)?;
        misspelled::check::<T>(root)
    }

    /// Validates a configuration that has all of its layers.
    pub(crate) fn finish<T: ConfigSpec>(
        &self,
        root: &Value,
        positions: &Positions,
    ) -> Result<T, ConfigError> {
        let file_of = |key: &str| {
            let file = positions.file_of(key)?;
            let is_overridden = self.keys.iter().any(|other| other == key);
            if is_overridden { None } else { Some(file) }
        };
        Ok(finish::<T>(root, file_of).map_err(|e| located(e.invalid, positions))?.0)
    }
}

/// Checks one file as a command would, ignoring flags and environment overrides.
pub fn check_file<T: ConfigSpec>(path: &Path, expand: bool) -> Result<T, ConfigError> {
    let (root, positions) = document::parse::<T>(path, expand)?.resolve::<T>()?;
    Ok(finish(&root, |key| positions.file_of(key)).map_err(|e| located(e.invalid, &positions))?.0)
}

pub(crate) fn located(Invalid { key, message }: Invalid, positions: &Positions) -> ConfigError {
    match positions.files.is_empty() {
        true => ConfigError::Invalid(Invalid { key, message }),
        false => positions.error(&key, &format!("{key}: {message}")),
    }
}

/// The first error of a configuration.
pub(crate) struct Rejected {
    pub(crate) invalid: Invalid,
    pub(crate) unknown_key: Option<messages::UnknownKey>,
}

/// Deserializes, resolves paths and validates. `file_of` returns the file that sets a key.
pub(crate) fn finish<'p, T: ConfigSpec>(
    root: &Value,
    file_of: impl Fn(&str) -> Option<&'p Path>,
) -> Result<(T, Vec<PathSetting>), Rejected> {
    let settings = RefCell::new(Vec::new());
    let resolve = |key: &str, written: &str| {
        let resolved = paths::resolve(written, file_of(key));
        let setting = PathSetting { key: key.into(), written: written.into(), resolved: resolved.clone() };
        settings.borrow_mut().push(setting);
        resolved
    };
    let config: T = deserialize::from_value(root, Some(&resolve)).map_err(|e| Rejected {
        invalid: messages::invalid::<T>(&e),
        unknown_key: messages::unknown_key(&e),
    })?;
    let settings = settings.into_inner();
    reject_secrets_as_paths(&settings)
        .and_then(|()| reject_paths_as_secrets(root, &file_of))
        .and_then(|()| config.validate())
        .map_err(|invalid| Rejected { invalid, unknown_key: None })?;
    Ok((config, settings))
}

/// A key's value in one layer, under one spelling.
struct Setting {
    /// The flag, the variable, or the key with its position.
    origin: String,
    texts: Vec<String>,
    is_old_spelling: bool,
}

impl Setting {
    fn text(&self) -> &str {
        self.texts.last().map_or("", String::as_str)
    }
}

fn in_file(root: &Value, positions: &Positions, key: &Key) -> Option<Setting> {
    let text = yaml::scalar_text(keys::lookup(root, &key.path)?)?;
    let renamed = &positions.find(&key.path)?.source.renamed;
    let old = renamed.iter().find(|(_, current)| *current == key.path).map(|(old, _)| *old);
    let origin = format!("{} ({})", old.unwrap_or(&key.path), positions.show(&key.path)?);
    Some(Setting { origin, texts: vec![text], is_old_spelling: old.is_some() })
}

fn from_env<T: ConfigSpec>(key: &Key) -> Vec<Setting> {
    let setting = |(at, origin): (usize, String)| {
        Some(Setting { texts: vec![std::env::var(&origin).ok()?], origin, is_old_spelling: at > 0 })
    };
    key.env_names(T::ALIASES).into_iter().enumerate().filter_map(setting).collect()
}

fn from_flags<T: ConfigSpec>(flags: &Flags<T>, key: &Key) -> Vec<Setting> {
    let setting = |(name, texts): (String, Vec<String>)| Setting {
        origin: format!("--{}", keys::flag(&name)),
        texts,
        is_old_spelling: name != key.path,
    };
    flags.values(key).into_iter().map(setting).collect()
}

/// The setting of one layer, provided that all of its spellings agree.
fn agreed(layer: Vec<Setting>) -> Result<Option<Setting>, ConfigError> {
    let mut spellings = layer.into_iter();
    let Some(first) = spellings.next() else { return Ok(None) };
    match spellings.find(|other| !aliases::is_same(first.text(), other.text())) {
        Some(other) => Err(conflict(&other, &first)),
        None => Ok(Some(first)),
    }
}

/// A higher layer overrides a lower one under any spelling, but an empty value under another spelling is a leftover
/// of a template. It would clear a key that protects a port.
fn refuse_clearing(setting: &Setting, below: Option<&Setting>) -> Result<(), ConfigError> {
    let is_cleared = |below: &&Setting| {
        below.is_old_spelling != setting.is_old_spelling
            && setting.text().is_empty()
            && !below.text().is_empty()
    };
    below.filter(is_cleared).map_or(Ok(()), |below| Err(conflict(setting, below)))
}

fn conflict(setting: &Setting, other: &Setting) -> ConfigError {
    ConfigError::Value { origin: setting.origin.clone(), message: aliases::conflict(&other.origin) }
}

/// Sets one key and checks its type at once, so that an error names the flag or variable.
fn set<T: ConfigSpec>(root: &mut Value, key: &Key, setting: &Setting) -> Result<(), ConfigError> {
    let with_origin = |Invalid { key: invalid_key, message }: Invalid| {
        let message = if invalid_key == key.path { message } else { format!("{invalid_key}: {message}") };
        ConfigError::Value { origin: setting.origin.clone(), message }
    };
    let value = parse_value(key, setting).map_err(with_origin)?;
    let mut alone = Value::Mapping(Mapping::new());
    keys::put(&mut alone, &key.path, value.clone());
    if let Err(e) = deserialize::from_value::<T>(&alone, None) {
        let invalid = describe_type_error(&e, &keys::inlined::<T>(), &alone, Some(setting.text()));
        return Err(with_origin(invalid));
    }
    keys::put(root, &key.path, value);
    Ok(())
}

/// A flag's or a variable's text as a YAML value. Invalid text stays text, which the key's type then rejects.
fn parse_value(key: &Key, setting: &Setting) -> Result<Value, Invalid> {
    let text = setting.text();
    let value = match key.shape {
        Shape::Bool => scalars::switch(text).map_or_else(|| text.into(), Value::Bool),
        // An empty variable must not pass for null, which would remove an optional limit of the file.
        Shape::Number => serde_yaml::from_str(text).map_or_else(|_| text.into(), Value::Number),
        Shape::Text => text.into(),
        Shape::List => parse_list(key, &setting.texts.join(","))?,
        Shape::Structs => structured::parse(key, text)?,
    };
    Ok(value)
}

/// Splits a list at its commas.
fn parse_list(key: &Key, text: &str) -> Result<Value, Invalid> {
    // The brackets would become part of the items, so a list of headers to hide would hide none.
    if is_yaml_list(text.trim()) {
        return Err(Invalid::new(&key.path, "separate the items with commas, without brackets or quotes"));
    }
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    Ok(Value::Sequence(items.map(Value::from).collect()))
}

/// Whether the text is written like `[a, b]`. An IPv6 address, such as `[::1]`, has brackets too.
fn is_yaml_list(text: &str) -> bool {
    let Some(items) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) else { return false };
    let first = items.split([']', '%']).next().unwrap_or_default();
    !items.is_empty() && first.parse::<Ipv6Addr>().is_err()
}
