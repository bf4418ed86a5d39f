//! The three sources of a setting: each key has the same effect from the file, its flag and its variable.
//!
//! The keys and their values come from `piko config schema`. What the file does with a value is the expected result.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::config_input::WorkDir;

const FILE: &str = "file.yaml";

/// A key of the schema.
struct Key {
    path: String,
    schema: Value,
}

/// The effective configuration, or the reason for refusing it.
type Effect = Result<Value, String>;

impl Key {
    fn takes(&self, kind: &str) -> bool {
        takes(&self.schema, kind)
    }

    /// Whether the value has keys of its own. Such a key has no flag, and its variable holds YAML.
    fn is_structured(&self) -> bool {
        let is_map = self.takes("object") && !self.takes("array");
        is_map || takes(&self.schema["items"], "object") || self.schema["anyOf"].is_array()
    }

    fn flag(&self) -> String {
        format!("--{}", self.path.replace('_', "-"))
    }

    fn variable(&self) -> String {
        format!("PIKO_{}", self.path.replace('.', "_").to_uppercase())
    }

    /// Writes a value as the flag and the variable take it.
    fn text(&self, value: &Value) -> String {
        match value {
            _ if self.is_structured() => value.to_string(),
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(|item| self.text(item)).collect::<Vec<_>>().join(","),
            _ => value.to_string(),
        }
    }

    /// The document that sets only this key.
    fn document(&self, value: &Value) -> Value {
        self.path.rsplit('.').fold(value.clone(), |inner, name| json!({ name: inner }))
    }
}

fn takes(schema: &Value, kind: &str) -> bool {
    schema["type"] == kind || schema["type"].as_array().is_some_and(|kinds| kinds.contains(&kind.into()))
}

/// Replaces a `$ref` with its definition.
fn resolve(root: &Value, schema: &Value) -> Value {
    let Some(reference) = schema["$ref"].as_str() else { return schema.clone() };
    let mut resolved = root.pointer(&reference[1..]).unwrap().clone();
    resolved["default"] = schema["default"].clone();
    resolved
}

fn collect_keys(root: &Value, prefix: &str, section: &Map<String, Value>, keys: &mut Vec<Key>) {
    for (name, schema) in section {
        let path = format!("{prefix}{name}");
        let mut schema = resolve(root, schema);
        if let Some(section) = schema["properties"].as_object() {
            collect_keys(root, &format!("{path}."), section, keys);
            continue;
        }
        schema["items"] = resolve(root, &schema["items"]);
        keys.push(Key { path, schema });
    }
}

/// Values of a schema's type. It does not tell a duration from a size or an address, so text gets a value for each.
fn values(schema: &Value) -> Vec<Value> {
    if let Some(choices) = schema["oneOf"].as_array() {
        return choices.iter().map(|choice| choice["const"].clone()).collect();
    }
    if let Some(examples) = schema["examples"].as_array() {
        return examples.clone();
    }
    if takes(schema, "array") && takes(schema, "object") {
        return vec![json!(["a=1", "b=2"]), json!(["a:1", "b:2"])];
    }
    if takes(schema, "array") {
        return vec![values(&schema["items"]).into(), json!([])];
    }
    let by_type = [
        ("boolean", json!(schema["default"] != true)),
        ("integer", json!(0)),
        ("integer", json!(700)),
        ("number", json!(0.7)),
        ("string", json!("7s")),
    ];
    by_type.into_iter().filter(|(kind, _)| takes(schema, kind)).map(|(_, value)| value).collect()
}

/// One kind of configuration.
struct Sources {
    kind: &'static str,
    dir: WorkDir,
    keys: Vec<Key>,
}

impl Sources {
    fn of(kind: &'static str) -> Sources {
        let dir = WorkDir::with(&[]);
        let mut root: Value =
            serde_json::from_str(&dir.run(&format!("config schema {kind}"), &[]).stdout).unwrap();
        // It names further files, and is no setting.
        root["properties"].as_object_mut().unwrap().remove("include");
        let mut keys = Vec::new();
        collect_keys(&root, "", root["properties"].as_object().unwrap(), &mut keys);
        Sources { kind, dir, keys }
    }

    fn effect(&self, file: &str, flags: &[String], variables: &[(String, String)]) -> Effect {
        self.dir.write(FILE, file);
        let command = ["config", "print", "--effective", self.kind, "--", "--config.path", FILE];
        let args = command.into_iter().chain(flags.iter().map(String::as_str));
        let env: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let outcome = self.dir.run_args(args, &env);
        if outcome.code == Some(0) {
            return Ok(serde_yaml::from_str(&outcome.stdout).unwrap());
        }
        assert_eq!(outcome.code, Some(78), "{flags:?} {variables:?}: {outcome:?}");
        // An error starts with its position, flag or variable.
        let is_origin =
            |part: &&str| part.starts_with(FILE) || part.starts_with("--") || part.starts_with("PIKO_");
        let is_key = |part: &&str| self.keys.iter().any(|key| part.split('[').next() == Some(&key.path));
        let parts = outcome.stderr.trim().strip_prefix("error: config: ").unwrap().split(": ");
        Err(parts.skip_while(|part| is_origin(part) || is_key(part)).collect::<Vec<_>>().join(": "))
    }
}

/// Sets one key at a time. A value that is invalid on its own must be refused for the same reason from each source.
fn compare_each_key(kind: &'static str) {
    let sources = Sources::of(kind);
    let defaults = sources.effect("{}", &[], &[]);
    let mut faults = Vec::new();
    for key in sources.keys.iter().filter(|key| !key.is_structured()) {
        let mut has_effect = false;
        for value in values(&key.schema) {
            let text = key.text(&value);
            let expected = sources.effect(&key.document(&value).to_string(), &[], &[]);
            let from_flag = sources.effect("{}", &[format!("{}={text}", key.flag())], &[]);
            let from_variable = sources.effect("{}", &[], &[(key.variable(), text.clone())]);
            for (origin, actual) in [(key.flag(), from_flag), (key.variable(), from_variable)] {
                faults
                    .extend(difference(&expected, &actual).map(|fault| format!("{origin}={text}: {fault}")));
            }
            has_effect |= expected != defaults;
        }
        if !has_effect {
            faults.push(format!("{}: no generated value has an effect", key.path));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Describes how a source differs from the file, if it does.
fn difference(expected: &Effect, actual: &Effect) -> Option<String> {
    let lines = |effect: &Effect| match effect {
        Ok(config) => serde_yaml::to_string(config).unwrap(),
        Err(reason) => format!("refused: {reason}"),
    };
    let in_file = lines(expected);
    let in_source = lines(actual);
    if expected.is_ok() && actual.is_err() {
        return Some(format!("{in_source}, but the file accepts it"));
    }
    let first = in_file.lines().zip(in_source.lines()).find(|(in_file, in_source)| in_file != in_source);
    (expected != actual).then(|| format!("the file and this source differ in {first:?}"))
}

#[test]
fn each_server_key_has_the_same_effect_from_every_source() {
    compare_each_key("server");
}

#[test]
fn each_agent_key_has_the_same_effect_from_every_source() {
    compare_each_key("agent");
}

#[test]
fn each_forward_key_has_the_same_effect_from_every_source() {
    compare_each_key("forward");
}

/// Moves the settings of valid files to flags, and then to variables. This covers the keys that are valid only together,
/// and the structured ones.
#[test]
fn whole_files_have_the_same_effect_as_flags_and_as_variables() {
    let server = [
        include_str!("../../config/valid/server-full.yaml"),
        include_str!("../../../config/examples/plugins.yaml"),
    ];
    let agent = [include_str!("../../config/valid/agent-full.yaml")];
    let forward = [include_str!("../../config/valid/forward-full.yaml")];
    for (kind, files) in [("server", &server[..]), ("agent", &agent), ("forward", &forward)] {
        let sources = Sources::of(kind);
        let mut moved = BTreeSet::new();
        for file in files {
            moved.extend(compare_file(&sources, file));
        }
        for key in sources.keys.iter().filter(|key| key.is_structured()) {
            assert!(moved.contains(&key.path), "add {} to tests/config/valid/{kind}-full.yaml", key.path);
        }
    }
}

/// Returns the keys that it has moved out of the file.
fn compare_file(sources: &Sources, file: &str) -> Vec<String> {
    let expected = sources.effect(file, &[], &[]);
    assert!(expected.is_ok(), "{expected:?}");
    let mut rest: Value = serde_yaml::from_str(file).unwrap();
    let mut moved = Vec::new();
    let mut flags = Vec::new();
    let mut variables = Vec::new();
    let mut structured = Vec::new();
    for key in &sources.keys {
        let Some(value) = remove(&mut rest, key) else { continue };
        let text = key.text(&value);
        if key.is_structured() {
            structured.push((key.variable(), text.clone()));
        } else {
            flags.push(format!("{}={text}", key.flag()));
        }
        variables.push((key.variable(), text));
        moved.push(key.path.clone());
    }
    let rest = rest.to_string();
    assert_eq!(difference(&expected, &sources.effect(&rest, &flags, &structured)), None, "{flags:?}");
    assert_eq!(difference(&expected, &sources.effect(&rest, &[], &variables)), None, "{variables:?}");
    moved
}

/// Takes a key's value out of a document. The map form of a list stays, because only the file has it.
fn remove(document: &mut Value, key: &Key) -> Option<Value> {
    let pointer = format!("/{}", key.path.replace('.', "/"));
    if document.pointer(&pointer)?.is_object() && !key.is_structured() {
        return None;
    }
    let (section, name) = pointer.rsplit_once('/')?;
    document.pointer_mut(section)?.as_object_mut()?.remove(name)
}

#[test]
fn a_structured_variable_takes_the_yaml_of_a_file() {
    let sources = Sources::of("agent");
    for listeners in [
        "[&web {endpoint_id: a, addr: 1, timeout: 7s}, {<<: *web, endpoint_id: b}]",
        "[{endpoint_id: a, addr: 1, access_log: false}]",
        "[{endpoint_id: a, addr: 'https://localhost', tls: {root_cas: ''}}]",
    ] {
        let expected = sources.effect(&format!("listeners: {listeners}"), &[], &[]);
        let actual = sources.effect("{}", &[], &[("PIKO_LISTENERS".into(), listeners.into())]);
        assert!(expected.is_ok(), "{expected:?}");
        assert_eq!(difference(&expected, &actual), None, "{listeners}");
    }
}
