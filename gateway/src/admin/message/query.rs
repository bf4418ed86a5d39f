//! Query string helpers.

use serde_json::Value;

/// Returns a query parameter. An empty value counts as missing.
pub(crate) fn value(query: Option<&str>, key: &str) -> Option<String> {
    let found = url::form_urlencoded::parse(query?.as_bytes()).find(|(name, _)| name == key);
    found.map(|(_, value)| value.into_owned()).filter(|value| !value.is_empty())
}

/// A case-insensitive search term: `?find=TEXT`.
pub(crate) struct Search(Option<String>);

impl Search {
    pub(crate) fn of(query: Option<&str>) -> Search {
        Search(value(query, "find").map(|text| text.to_lowercase()))
    }

    /// Whether `text` contains the term.
    pub(crate) fn is_in(&self, text: &str) -> bool {
        self.0.as_ref().is_some_and(|search| text.to_lowercase().contains(search))
    }

    /// Whether any string nested in `value` contains the term.
    pub(crate) fn is_within(&self, value: &Value) -> bool {
        match value {
            Value::String(text) => self.is_in(text),
            Value::Array(items) => items.iter().any(|item| self.is_within(item)),
            Value::Object(fields) => fields.values().any(|field| self.is_within(field)),
            _ => false,
        }
    }
}

/// Builds a request target from a path and query, without the `forward` parameter.
pub(crate) fn target(path: &str, query: Option<&str>) -> String {
    let pairs = url::form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    let rest: String = url::form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs.filter(|(name, _)| name != "forward"))
        .finish();
    if rest.is_empty() { path.to_owned() } else { format!("{path}?{rest}") }
}
