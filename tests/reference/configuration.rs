//! The configuration reference, from `piko config schema`.

use serde_json::Value;

use crate::markdown::{Page, code, link_to, prose};
use crate::piko;

/// The kinds of configuration, and their headings.
pub(crate) const KINDS: [(&str, &str); 3] =
    [("server", "Server"), ("agent", "Agent"), ("forward", "Forward")];

const INTRO: &str = "\
Every key of `piko server`, `piko agent` and `piko forward`. A key such as `proxy.bind_addr` can also be set with a flag
(`--proxy.bind-addr`) or an environment variable (`PIKO_PROXY_BIND_ADDR`). Flags override the environment, which overrides
the file. A list of entries (`[]`), a map with names that you choose (`NAME`), `discovery.docker` and `discovery.kubernetes`
have no flags. Each has one variable that holds all of its YAML, such as `PIKO_PLUGINS`. `include` works only in the file.

See [Configuration files](config-files.md) for the file format. `piko config print` prints all defaults as YAML.";

/// A mapping with fixed keys.
struct Section {
    /// Empty for the top level.
    path: String,
    description: String,
    keys: Vec<Key>,
}

/// A key whose value is not a [`Section`].
struct Key {
    path: String,
    value_type: String,
    default: String,
    description: String,
}

pub(crate) fn page() -> Page {
    let mut page = Page::new("Configuration reference", "the doc comments of the configuration types");
    page.text(INTRO);
    let kinds = KINDS.map(|(kind, title)| (title, sections(kind)));
    let heading = |title: &str, section: &Section| format!("{title}: {}", code(&section.path));
    let index = kinds.iter().map(|(title, sections)| {
        let top_level = sections.iter().skip(1).filter(|section| !section.path.contains('.'));
        let links =
            top_level.map(|section| link_to(&heading(title, section)).replace(&format!("{title}: "), ""));
        [link_to(title), links.collect::<Vec<_>>().join(", ")]
    });
    page.table(["Configuration", "Sections"], index);
    for (title, sections) in kinds {
        for section in sections {
            match section.path.as_str() {
                "" => page.heading(2, title),
                path => page.heading(if path.contains('.') { 4 } else { 3 }, &heading(title, &section)),
            }
            page.text(&section.description);
            let row = |key: Key| [code(&key.path), key.value_type, key.default, key.description];
            page.table(["Key", "Type", "Default", "Description"], section.keys.into_iter().map(row));
        }
    }
    page
}

/// The flags that correspond to the keys of one kind of configuration.
pub(crate) fn flags(kind: &str) -> Vec<String> {
    let keys = sections(kind).into_iter().flat_map(|section| section.keys);
    keys.map(|key| format!("--{}", key.path.replace('_', "-"))).collect()
}

fn sections(kind: &str) -> Vec<Section> {
    let schema = Schema(serde_json::from_str(&piko(&["config", "schema", kind])).unwrap());
    schema.sections(String::new(), description(&schema.0), &schema.0, &Value::Null)
}

fn description(property: &Value) -> String {
    prose(property["description"].as_str().unwrap_or_default())
}

/// A JSON Schema document.
struct Schema(Value);

impl Schema {
    /// The section for `object`, followed by all sections nested in it. `defaults` is the parent's default for `object`.
    fn sections(&self, path: String, about: String, object: &Value, defaults: &Value) -> Vec<Section> {
        let mut keys = Vec::new();
        let mut nested = Vec::new();
        for (name, property) in object["properties"].as_object().unwrap() {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            let default = defaults.get(name).unwrap_or(&property["default"]);
            if let Some((suffix, object)) = self.nested_object(property) {
                nested.extend(self.sections(path + suffix, description(property), object, default));
                continue;
            }
            let required = object["required"].as_array().is_some_and(|names| names.iter().any(|n| n == name));
            let default = match default {
                _ if required => "required".to_owned(),
                Value::Null => String::new(),
                Value::String(text) if !text.is_empty() => code(text),
                other => code(&other.to_string().replace("\",\"", "\", \"")),
            };
            keys.push(Key {
                path,
                value_type: self.type_name(property),
                default,
                description: description(property),
            });
        }
        nested.insert(0, Section { path, description: about, keys });
        nested
    }

    /// The mapping that a property holds directly, in a list or in a map, and the path suffix for each case.
    fn nested_object<'a>(&'a self, property: &'a Value) -> Option<(&'static str, &'a Value)> {
        let schema = self.resolve(property);
        [("", schema), ("[]", &schema["items"]), (".NAME", &schema["additionalProperties"])]
            .into_iter()
            .map(|(suffix, inner)| (suffix, self.resolve(inner)))
            .find(|(_, inner)| inner["properties"].is_object())
    }

    /// Follows references and unwraps optional values.
    fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        match (schema["$ref"].as_str(), schema["anyOf"].as_array().map(Vec::as_slice)) {
            (Some(reference), _) => self.resolve(self.0.pointer(&reference[1..]).unwrap()),
            (_, Some([inner, null])) if null["type"] == "null" => self.resolve(inner),
            _ => schema,
        }
    }

    fn type_name(&self, schema: &Value) -> String {
        let schema = self.resolve(schema);
        let literal = |value: &Value| value.as_str().map(code);
        let named = |name: &Value| match name.as_str()? {
            "null" => None,
            "array" => Some(format!("list of {}", self.type_name(&schema["items"]))),
            "object" => Some("map".to_owned()),
            other => Some(other.to_owned()),
        };
        let names: Vec<_> = if let Some(variants) = schema["oneOf"].as_array().or(schema["anyOf"].as_array())
        {
            variants.iter().map(|variant| self.type_name(variant)).collect()
        } else if let Some(values) = schema["enum"].as_array() {
            values.iter().filter_map(literal).collect()
        } else if let Some(types) = schema["type"].as_array() {
            types.iter().filter_map(named).collect()
        } else {
            literal(&schema["const"]).or_else(|| named(&schema["type"])).into_iter().collect()
        };
        if names.is_empty() { "any".to_owned() } else { names.join(" or ") }
    }
}
