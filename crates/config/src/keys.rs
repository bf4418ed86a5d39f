//! Configuration keys, derived from the configuration type.

use piko_units::ConfigSpec;
use schemars::generate::SchemaSettings;
use serde_json::Value as Json;
use serde_yaml::{Mapping, Value};

/// The form of a key's value on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Bool,
    Number,
    Text,
    List,
    /// A list or a map of mappings. Has no flag.
    Structs,
}

impl Shape {
    /// The schema decides, because the default of an optional key does not show its type.
    fn of(schema: &Json) -> Shape {
        if takes(&schema["items"], "object") {
            Shape::Structs
        } else if takes(schema, "array") {
            Shape::List
        } else if takes(schema, "object") {
            Shape::Structs
        } else if takes(schema, "string") {
            // Durations, sizes and addresses also take an integer, and parse it from text.
            Shape::Text
        } else if takes(schema, "boolean") {
            Shape::Bool
        } else if takes(schema, "integer") || takes(schema, "number") {
            Shape::Number
        } else {
            Shape::Text
        }
    }
}

/// A key and the metadata for its flag, its variable and `piko config print`.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    /// The full dotted path: `proxy.bind_addr`.
    pub(crate) path: String,
    /// The doc comment of its field.
    pub(crate) help: String,
    pub(crate) default: Json,
    pub(crate) shape: Shape,
    /// Only for [`Shape::Structs`], whose values are YAML.
    pub(crate) schema: Json,
}

/// Every key of `T`, in the order of its fields.
pub(crate) fn of<T: ConfigSpec>() -> Vec<Key> {
    let default = serde_json::to_value(T::default()).unwrap_or(Json::Null);
    let schema = inlined::<T>();
    let mut keys = Vec::new();
    walk("", &default, &schema, &mut keys);
    keys
}

/// The JSON Schema with all `$ref`s inlined.
pub(crate) fn inlined<T: schemars::JsonSchema>() -> Json {
    let mut settings = SchemaSettings::draft2020_12();
    settings.inline_subschemas = true;
    settings.into_generator().into_root_schema_for::<T>().to_value()
}

/// The schema of a mapping's entry. Null if it has none.
pub(crate) fn field<'s>(schema: &'s Json, name: &str) -> &'s Json {
    match &schema["properties"][name] {
        Json::Null => &schema["additionalProperties"],
        known => known,
    }
}

/// Whether a schema allows a JSON type.
pub(crate) fn takes(schema: &Json, kind: &str) -> bool {
    match &schema["type"] {
        Json::String(only) => only == kind,
        Json::Array(kinds) => kinds.iter().any(|one| one == kind),
        _ => false,
    }
}

fn walk(path: &str, default: &Json, schema: &Json, keys: &mut Vec<Key>) {
    // A map that is empty by default has user-defined keys, so it is a leaf.
    let Some(fields) = default.as_object().filter(|fields| !fields.is_empty()) else {
        let help = schema["description"].as_str().unwrap_or_default().to_owned();
        let shape = Shape::of(schema);
        let schema = if shape == Shape::Structs { schema.clone() } else { Json::Null };
        keys.push(Key { path: path.to_owned(), help, default: default.clone(), shape, schema });
        return;
    };
    // Fields are visited in declaration order.
    for (name, value) in fields {
        walk(&below(path, name), value, &schema["properties"][name], keys);
    }
}

/// A key's flag without its dashes: `proxy.bind-addr` for `proxy.bind_addr`.
pub(crate) fn flag(path: &str) -> String {
    path.replace('_', "-")
}

/// A key's environment variable: `PIKO_PROXY_BIND_ADDR` for `proxy.bind_addr`.
pub(crate) fn env(path: &str) -> String {
    format!("PIKO_{}", path.replace(['.', '-'], "_").to_uppercase())
}

impl Key {
    pub(crate) fn flag(&self) -> String {
        flag(&self.path)
    }

    pub(crate) fn env_names(&self, aliases: &[(&str, &str)]) -> Vec<String> {
        let old = aliases.iter().filter(|(_, now)| *now == self.path).map(|(old, _)| env(old));
        std::iter::once(env(&self.path)).chain(old).collect()
    }

    /// The first paragraph of the doc comment, the default and the variable.
    pub(crate) fn help_line(&self) -> String {
        let first = self.help.split("\n\n").next().unwrap_or_default().replace('\n', " ");
        let default = match &self.default {
            Json::Null => String::new(),
            Json::String(text) if text.is_empty() => String::new(),
            Json::Array(list) if list.is_empty() => String::new(),
            Json::String(text) => format!(" [default: {text}]"),
            Json::Array(list) => {
                let text = |item: &Json| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
                format!(" [default: {}]", list.iter().map(text).collect::<Vec<_>>().join(", "))
            }
            other => format!(" [default: {other}]"),
        };
        format!("{first}{default} [env: {}]", env(&self.path))
    }
}

/// Formats a JSON value as single-line YAML.
pub(crate) fn scalar(value: &Json, shape: Shape) -> String {
    match value {
        Json::Null => "null".into(),
        Json::Array(list) if list.is_empty() => "[]".into(),
        Json::String(text) if shape == Shape::Text && plain(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Whether the text needs no quotes in YAML.
fn plain(text: &str) -> bool {
    let number = text.parse::<f64>().is_ok();
    let word = !matches!(text, "true" | "false" | "null" | "yes" | "no" | "on" | "off" | "");
    word && !number && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/'))
}

/// The path of a key in the section at `path`.
pub(crate) fn below(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { [path, ".", key].concat() }
}

/// Splits a path segment into name and list index: `plugins[1]` gives `("plugins", Some(1))`.
pub(crate) fn part(text: &str) -> (&str, Option<usize>) {
    let item = text.strip_suffix(']').and_then(|text| text.split_once('['));
    match item.and_then(|(list, index)| Some((list, index.parse().ok()?))) {
        Some((list, index)) => (list, Some(index)),
        None => (text, None),
    }
}

/// The ways to split the first part off a path, shortest first, each with the rest. There are several because a name that
/// the user chooses, such as a tenant's ID, may contain dots.
pub(crate) fn splits(path: &str) -> impl DoubleEndedIterator<Item = (&str, Option<&str>)> {
    let at_dots = path.match_indices('.').map(|(at, _)| (&path[..at], Some(&path[at + 1..])));
    at_dots.chain([(path, None)])
}

/// The parts of a path, split so that they lead to a value in `root`. Returns `None` if no split does.
pub(crate) fn parts_in<'p>(root: &Value, path: &'p str) -> Option<Vec<&'p str>> {
    splits(path).find_map(|(first, rest)| {
        let value = child(root, first)?;
        let mut parts = vec![first];
        if let Some(rest) = rest {
            parts.extend(parts_in(value, rest)?);
        }
        Some(parts)
    })
}

/// The value at a path whose names may contain dots.
pub(crate) fn find<'v>(root: &'v Value, path: &str) -> Option<&'v Value> {
    splits(path).find_map(|(first, rest)| {
        let value = child(root, first)?;
        match rest {
            Some(rest) => find(value, rest),
            None => Some(value),
        }
    })
}

/// The value that one part of a path names in `parent`.
pub(crate) fn child<'v>(parent: &'v Value, text: &str) -> Option<&'v Value> {
    let (name, index) = part(text);
    let value = parent.get(name)?;
    index.map_or(Some(value), |index| value.get(index))
}

/// Mutable version of [`child`].
pub(crate) fn child_mut<'v>(parent: &'v mut Value, text: &str) -> Option<&'v mut Value> {
    let (name, index) = part(text);
    let value = parent.get_mut(name)?;
    match index {
        Some(index) => value.get_mut(index),
        None => Some(value),
    }
}

/// The value at a path whose names contain no dots.
pub(crate) fn lookup<'v>(root: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.').try_fold(root, child)
}

/// Mutable version of [`lookup`].
pub(crate) fn lookup_mut<'v>(root: &'v mut Value, path: &str) -> Option<&'v mut Value> {
    path.split('.').filter(|part| !part.is_empty()).try_fold(root, child_mut)
}

/// Sets the value at a path, creating intermediate mappings.
pub(crate) fn put(root: &mut Value, path: &str, value: Value) {
    let mut at = root;
    for part in path.split('.') {
        // This also replaces a scalar on the path: the later value wins.
        if !at.is_mapping() {
            *at = Value::Mapping(Mapping::new());
        }
        let Value::Mapping(mapping) = at else { return };
        at = mapping.entry(Value::from(part)).or_insert(Value::Null);
    }
    *at = value;
}

/// Removes and returns the value at a dotted path.
pub fn take(root: &mut Value, path: &str) -> Option<Value> {
    match path.split_once('.') {
        Some((first, rest)) => take(root.get_mut(first)?, rest),
        None => root.as_mapping_mut()?.shift_remove(path),
    }
}

/// Like [`take`], but also removes sections that become empty.
pub(crate) fn take_pruning(root: &mut Value, path: &str) -> Option<Value> {
    let Some((first, rest)) = path.split_once('.') else { return take(root, path) };
    let section = root.get_mut(first)?;
    let value = take_pruning(section, rest)?;
    if section.as_mapping().is_some_and(Mapping::is_empty) {
        take(root, first);
    }
    Some(value)
}

/// Returns the strings that `wanted` accepts, with their keys in the form `upstream.tenants[0].id`.
pub(crate) fn strings<'v>(root: &'v Json, wanted: &dyn Fn(&str, &str) -> bool) -> Vec<(String, &'v str)> {
    scalars(root, |key, value| value.as_str().filter(|text| wanted(key, text)))
}

/// Like [`strings`], for whatever `pick` returns for a scalar.
pub(crate) fn scalars<'v, T>(root: &'v Json, pick: impl Fn(&str, &'v Json) -> Option<T>) -> Vec<(String, T)> {
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), root)];
    while let Some((key, value)) = pending.pop() {
        match value {
            Json::Object(fields) => {
                pending.extend(fields.iter().rev().map(|(name, value)| (below(&key, name), value)));
            }
            Json::Array(items) => {
                pending
                    .extend(items.iter().enumerate().rev().map(|(at, item)| (format!("{key}[{at}]"), item)));
            }
            _ => found.extend(pick(&key, value).map(|picked| (key, picked))),
        }
    }
    found
}
