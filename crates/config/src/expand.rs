//! Expansion of `${VAR}`, `$VAR` and `${VAR:default}` in the scalars of a parsed file.
//!
//! A variable always yields a single value: a `#` does not truncate it, and a line break adds no keys. To ensure this,
//! each reference is replaced before parsing by a marker that has no meaning in YAML, and the marker by the value
//! afterwards. A value is a string unless its key expects a number, a boolean or a list.

use serde_json::Value as Json;
use serde_yaml::Value;

use crate::keys;
use crate::typed::scalars;

impl Reference {
    /// Whether the variable is unset or empty and the reference has no default.
    pub(crate) fn is_unset(&self) -> bool {
        self.value.is_empty() && !self.text.contains(':')
    }

    /// The source text of the reference.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }
}

/// Delimits a marker on both sides. A private-use character (Unicode, section 23.5), so real files do not contain it.
const DELIMITER: char = '\u{F8FF}';

/// One reference of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reference {
    /// The source text, which is restored where references are not expanded (in keys).
    text: String,
    pub(crate) name: String,
    /// The variable's value, else the default, else an empty string.
    value: String,
}

/// Replaces each reference with a marker that holds its index in the returned list. `$$` is a literal `$`.
pub(crate) fn mark(text: &str, lookup: impl Fn(&str) -> Option<String>) -> (String, Vec<Reference>) {
    let mut out = String::with_capacity(text.len());
    let mut references = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(after) = rest.strip_prefix("$$") {
            out.push('$');
            rest = after;
        } else if let Some((name, default, length)) = reference(rest) {
            let value = lookup(name).filter(|value| !value.is_empty());
            let value = value.unwrap_or_else(|| default.to_owned());
            out.push_str(&marker(references.len()));
            references.push(Reference { text: rest[..length].to_owned(), name: name.to_owned(), value });
            rest = &rest[length..];
        } else {
            out.push('$');
            rest = &rest[1..];
        }
    }
    out.push_str(rest);
    (out, references)
}

/// The name in a reference of the usual form, `${UPPER_CASE}`. Any other may be part of a password that has a `$`.
pub(crate) fn quotable(reference: &str) -> Option<&str> {
    let name = reference.strip_prefix("${")?.split([':', '}']).next()?;
    name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_').then_some(name)
}

/// A reference for a message, without its default, which may be a secret.
pub(crate) fn shown(reference: &str) -> String {
    format!("${{{}}}", quotable(reference).unwrap_or("…"))
}

/// Whether a value that was read without expansion contains a reference.
pub(crate) fn is_in(value: &Value) -> bool {
    match value {
        Value::String(text) => !mark(text, |_| None).1.is_empty(),
        Value::Sequence(items) => items.iter().any(is_in),
        Value::Mapping(fields) => fields.values().any(is_in),
        _ => false,
    }
}

/// The marker for the reference at index `at`.
pub(crate) fn marker(at: usize) -> String {
    format!("{DELIMITER}{at}{DELIMITER}")
}

/// The indexes of the references in a marked text.
pub(crate) fn numbers(text: &str) -> impl Iterator<Item = usize> {
    text.split(DELIMITER).skip(1).step_by(2).filter_map(|number| number.parse().ok())
}

/// Parses the reference at the start of `text` into variable name, default and length.
fn reference(text: &str) -> Option<(&str, &str, usize)> {
    if let Some(rest) = text.strip_prefix("${") {
        // A reference ends on its own line, so lines keep their numbers, and before the next one, so the scan is linear.
        let is_end = |(at, found): &(usize, &str)| *found != "$" || rest[*at..].starts_with("${");
        let (end, _) =
            rest.match_indices(['}', '\n', '$']).find(is_end).filter(|(_, found)| *found == "}")?;
        let (name, default) = rest[..end].split_once(':').unwrap_or((&rest[..end], ""));
        return Some((name, default, end + "${}".len()));
    }
    let name = &text[1..];
    let end = name.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(name.len());
    let has_valid_start = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    has_valid_start.then_some((&name[..end], "", end + 1))
}

/// Replaces each marker with `0`. Markers that are whole unquoted scalars then parse as numbers, which identifies them.
pub(crate) fn numbered(marked: &str, references: &[Reference]) -> String {
    replace_markers(marked, references, |_| "0")
}

/// Whether a parsed string contains a marker.
pub(crate) fn is_marked(value: &str) -> bool {
    value.contains(DELIMITER)
}

/// Substitutes the values of the references in a parsed document. `plain` is the same document parsed from
/// [`numbered`], and `schema` gives the type of each key.
pub(crate) fn fill(value: &mut Value, plain: Option<&Value>, schema: &Json, references: &[Reference]) {
    match value {
        Value::Mapping(mapping) => {
            // Rebuilt in the same order, since a key cannot be changed in place.
            for (key, value) in std::mem::take(mapping) {
                // References in keys are not expanded.
                let name =
                    key.as_str().map(|key| replace_markers(key, references, |reference| &reference.text));
                let name = name.unwrap_or_default();
                let schema = keys::field(schema, &name);
                let mut value = value;
                fill(&mut value, plain.and_then(|plain| plain.get(&key)), schema, references);
                let key = if key.is_string() { Value::String(name) } else { key };
                mapping.insert(key, value);
            }
        }
        Value::Sequence(items) => {
            for (i, item) in items.iter_mut().enumerate() {
                fill(item, plain.and_then(|plain| plain.get(i)), &schema["items"], references);
            }
        }
        Value::Tagged(tagged) => fill(&mut tagged.value, None, schema, references),
        Value::String(text) if is_marked(text) => {
            let is_plain = plain.is_some_and(Value::is_number);
            *value = typed(expanded(text, references), is_plain, schema);
        }
        _ => {}
    }
}

/// Replaces each marker with the value of its reference.
pub(crate) fn expanded(text: &str, references: &[Reference]) -> String {
    replace_markers(text, references, |reference| &reference.value)
}

/// Replaces each marker with the result of `by`.
fn replace_markers<'r>(
    text: &str,
    references: &'r [Reference],
    by: impl Fn(&'r Reference) -> &'r str,
) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(DELIMITER) {
        out.push_str(before);
        let marked = after.split_once(DELIMITER);
        let found = marked.and_then(|(n, after)| Some((references.get(n.parse::<usize>().ok()?)?, after)));
        match found {
            Some((reference, after)) => {
                out.push_str(by(reference));
                rest = after;
            }
            None => {
                out.push(DELIMITER);
                rest = after;
            }
        }
    }
    out + rest
}

/// Converts text to the type of its key. If the key accepts any type, an unquoted scalar may become a number or
/// boolean.
fn typed(text: String, is_plain: bool, schema: &Json) -> Value {
    let takes = |kind| keys::takes(schema, kind);
    if text.is_empty() && is_plain && takes("null") {
        return Value::Null;
    }
    if takes("string") {
        return Value::String(text);
    }
    if let Some(flag) = scalars::boolean(&text)
        && takes("boolean")
    {
        return flag.into();
    }
    if takes("array") {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        return Value::Sequence(items.map(Value::from).collect());
    }
    let anything = schema["type"].is_null();
    if anything && !is_plain {
        return Value::String(text);
    }
    // Convert only if the value round-trips: 007 and 1e400 stay strings.
    match serde_yaml::from_str::<Value>(&text) {
        Ok(Value::Bool(yes)) if text == yes.to_string() => Value::Bool(yes),
        Ok(Value::Number(number)) if text == number.to_string() => Value::Number(number),
        _ => Value::String(text),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::*;

    fn expand(yaml: &str, schema: &Json, variables: &[(&str, &str)]) -> Json {
        let lookup = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        let (text, references) = mark(yaml, lookup);
        let mut root: Value = serde_yaml::from_str(&text).unwrap();
        let plain: Value = serde_yaml::from_str(&numbered(&text, &references)).unwrap();
        fill(&mut root, Some(&plain), schema, &references);
        serde_json::to_value(root).unwrap()
    }

    #[test]
    fn variables_expand_with_defaults() {
        let text = "a: '$A ${A} ${B:x:y} ${EMPTY:z} [$NONE] $$A 5$'";
        let expanded = expand(text, &Json::Null, &[("A", "1"), ("EMPTY", "")]);
        assert_eq!(expanded, json!({ "a": "1 1 x:y z [] $A 5$" }));
    }

    #[test]
    fn variable_always_yields_a_single_value() {
        let schema = json!({ "properties": { "token": { "type": "string" } } });
        let values =
            ["s3cret #1", "0x1F", "a: b", "@x", "*x", "p\"w", "a\nadmin: {x: y}", "]", "- a", "null", ""];
        for value in values {
            for written in ["${T}", "\"${T}\"", "'${T}'", "$T"] {
                let expanded = expand(&format!("token: {written}\nother: 1"), &schema, &[("T", value)]);
                assert_eq!(expanded, json!({ "token": value, "other": 1 }), "{written} of {value:?}");
            }
        }
        let inside = expand("{a: [x, ${T}], b: -${T}-}", &schema, &[("T", "1, 2")]);
        assert_eq!(inside, json!({ "a": ["x", "1, 2"], "b": "-1, 2-" }));
        let nested = expand("token: ${T}", &schema, &[("T", "${T} $T")]);
        assert_eq!(nested, json!({ "token": "${T} $T" }), "expansion is not recursive");
    }

    #[test]
    fn values_convert_to_the_type_of_their_key() {
        let schema = json!({ "properties": {
            "n": { "type": "integer" },
            "yes": { "type": "boolean" },
            "list": { "type": "array", "items": { "type": "string" } },
            "file": { "type": ["string", "null"] },
            "any": true,
        } });
        let variables = [("N", "8000"), ("YES", "true"), ("LIST", "a, b"), ("HEX", "0x1F"), ("BIG", "1e400")];
        let yaml = "n: \"${N}\"\nyes: ${YES}\nlist: ${LIST}\nfile: ${NONE}\n\
                    any: {a: ${N}, b: '${N}', c: ${HEX}, d: ${YES}, e: ${BIG}, ${N}: f}";
        assert_eq!(
            expand(yaml, &schema, &variables),
            json!({ "n": 8000, "yes": true, "list": ["a", "b"], "file": null, "any": {
                "a": 8000, "b": "8000", "c": "0x1F", "d": true, "e": "1e400", "${N}": "f",
            } })
        );
        let invalid = expand("n: ${N}", &schema, &[("N", "8000 # x")]);
        assert_eq!(invalid, json!({ "n": "8000 # x" }), "left for deserialization to reject");
    }
}
