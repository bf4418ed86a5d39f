//! `piko config print --effective`: the values a command would use and their origins, with secrets redacted.

use piko_units::{ConfigSpec, Secret};
use serde_json::Value as Json;

use crate::document::{self, Document};
use crate::error::ConfigError;
use crate::flags::Flags;
use crate::keys::{self, Key};
use crate::load::layered;
use crate::positions::Positions;
use crate::print;

/// Every key with its value and, where that is not the default, its origin.
///
/// # Errors
/// As [`load`](crate::load()), except that an incomplete configuration is shown.
pub fn effective<T: ConfigSpec>(flags: &Flags<T>) -> Result<String, ConfigError> {
    let document = document::of_flags(flags)?;
    let (config, ..) = layered(flags, document.as_ref())?;
    let json = redacted(&config);
    let positions = document.as_ref().map(Document::positions);
    let origin = |key: &Key| origin(flags, positions.as_ref(), key);
    let value = |key: &Key| {
        let pointer = format!("/{}", key.path.replace('.', "/"));
        json.pointer(&pointer).cloned().unwrap_or(Json::Null)
    };
    Ok(print::sections::<T>(
        |_| String::new(),
        |key| {
            let origin = origin(key).map_or_else(String::new, |origin| format!("  # {origin}"));
            format!("{}{origin}", keys::scalar(&value(key), key.shape))
        },
    ))
}

/// Returns the flag, variable or file positions that set a key. `None` for a default.
pub(crate) fn origin<T: ConfigSpec>(
    flags: &Flags<T>,
    positions: Option<&Positions>,
    key: &Key,
) -> Option<String> {
    if let Some((name, _)) = flags.values(key).first() {
        return Some(format!("--{}", keys::flag(name)));
    }
    if let Some(name) = key.env_names(T::ALIASES).into_iter().find(|name| std::env::var_os(name).is_some()) {
        return Some(name);
    }
    Some(positions?.all(&key.path).join(", ")).filter(|positions| !positions.is_empty())
}

/// Returns the configuration with secrets redacted, including those in URLs and plugin configuration.
pub fn redacted<T: ConfigSpec>(config: &T) -> Json {
    let mut json = serde_json::to_value(config).unwrap_or(Json::Null);
    for plugin in json["plugins"].as_array_mut().into_iter().flatten() {
        redact_all(&mut plugin["config"]);
    }
    redact_urls(&mut json);
    json
}

/// Redacts every value. A plugin's configuration is opaque, so any key may hold a secret.
fn redact_all(value: &mut Json) {
    match value {
        Json::Null => {}
        Json::Object(fields) => {
            for field in fields.values_mut() {
                redact_all(field);
            }
        }
        Json::Array(items) => {
            for item in items {
                redact_all(item);
            }
        }
        _ => *value = Secret::SHOWN.into(),
    }
}

/// Redacts the userinfo and the query of every URL.
pub fn redact_urls(value: &mut Json) {
    match value {
        Json::Object(fields) => {
            for field in fields.values_mut() {
                redact_urls(field);
            }
        }
        Json::Array(items) => {
            for item in items {
                redact_urls(item);
            }
        }
        Json::String(text) => {
            let Some((scheme, rest)) = text.split_once("://") else { return };
            let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
            let (authority, path) = rest.split_at(end);
            let host = match authority.rsplit_once('@') {
                Some((_, host)) => format!("***@{host}"),
                None => authority.to_owned(),
            };
            let path = match path.split_once('?') {
                Some((path, _)) => format!("{path}?***"),
                None => path.to_owned(),
            };
            *text = format!("{scheme}://{host}{path}");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn redacts_urls_and_plugin_config() {
        let mut urls = json!(["http://u:p@h:1/a?key=b", "https://h/a", "file:///x", "plain", ":8000"]);
        redact_urls(&mut urls);
        assert_eq!(urls, json!(["http://***@h:1/a?***", "https://h/a", "file:///x", "plain", ":8000"]));
        let mut config = json!({ "keys": ["a", { "b": 1 }], "none": null });
        redact_all(&mut config);
        assert_eq!(config, json!({ "keys": ["********", { "b": "********" }], "none": null }));
    }
}
