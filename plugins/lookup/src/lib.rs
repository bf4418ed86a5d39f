//! Routing to the endpoint that an API names for a request.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use piko_plugin_sdk::{
    Config, Plugin, Protocol, Request, Response, Result, Value, Verdict, cache, config, fetch, metrics,
    plugin, secrets,
};
use serde::Deserialize;

/// The longest key, in bytes. Longer ones count as unknown without a query to the API. Host names have at most 253
/// bytes.
const MAX_KEY: usize = 256;

/// The part of a request to look up.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Key {
    Host,
    Subdomain,
    PathSegment,
    Header(String),
    Query(String),
    Claim(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    key: Key,
    /// The path or query to append to the backend's URL, in which `{key}` stands for the key.
    path: String,
    /// The member of the API's response that names the endpoint.
    field: String,
    /// The endpoint for a missing or unknown key. If it is unset, such requests get 404.
    default: Option<String>,
    /// How long an endpoint is cached.
    #[serde(deserialize_with = "config::duration")]
    cache_ttl: Duration,
    /// How long an unknown key is cached.
    #[serde(deserialize_with = "config::duration")]
    negative_ttl: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            key: Key::Host,
            path: "?key={key}".into(),
            field: "endpoint".into(),
            default: None,
            cache_ttl: Duration::from_secs(60),
            negative_ttl: Duration::from_secs(10),
        }
    }
}

struct Lookup {
    settings: Settings,
    /// The bearer token for the API.
    token: Option<String>,
}

#[plugin]
impl Plugin for Lookup {
    fn new(config: &Config) -> Result<Self> {
        let settings: Settings = config.parse()?;
        if !settings.path.starts_with(['/', '?']) || !settings.path.contains("{key}") {
            return Err("path: must start with / or ? and contain {key}, such as /customers/{key}".into());
        }
        if let Some(default) = &settings.default {
            config::check_endpoint("default", default)?;
        }
        Ok(Lookup { settings, token: secrets::optional("token")? })
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        if request.protocol() != Protocol::Http {
            return Ok(Verdict::Next);
        }
        let found = match self.key(request) {
            Some(key) if is_usable(&key) => self.resolve(&key)?,
            _ => None,
        };
        let Some(endpoint) = found.as_ref().or(self.settings.default.as_ref()) else {
            return Ok(Response::text(404, "no endpoint is registered for this request\n").into());
        };
        request.set_endpoint(endpoint)?;
        Ok(Verdict::Next)
    }
}

impl Lookup {
    fn key(&self, request: &Request) -> Option<String> {
        match &self.settings.key {
            Key::Host => Some(request.host()),
            Key::Subdomain => Some(request.host().split_once('.')?.0.to_owned()),
            Key::PathSegment => {
                let path = request.path();
                let segment = path.split('/').nth(1)?;
                Some(percent_decode_str(segment).decode_utf8().ok()?.into_owned())
            }
            Key::Header(name) => request.header(name),
            Key::Query(name) => request.query(name),
            Key::Claim(name) => match member(&request.claims().ok()??, name) {
                Value::String(text) => Some(text.clone()),
                Value::Number(number) => Some(number.to_string()),
                _ => None,
            },
        }
    }

    /// Returns the key's endpoint, or `None` if the API does not know the key. An unknown key is cached as an empty
    /// value.
    fn resolve(&self, key: &str) -> Result<Option<String>> {
        if let Some(cached) = cache::get_text(key) {
            metrics::add("cache_hits", 1);
            return Ok(if cached.is_empty() { None } else { Some(cached) });
        }

        metrics::add("cache_misses", 1);
        let settings = &self.settings;
        let path = settings.path.replace("{key}", &fetch::encode(key));
        let mut request = fetch::get("api", &path).header("accept", "application/json");
        if let Some(token) = &self.token {
            request = request.bearer(token);
        }
        let response = request.coalesce().send()?;
        if response.status == 404 {
            cache::set(key, "", settings.negative_ttl);
            return Ok(None);
        }

        let body = response.error_for_status()?.body_json()?;
        let endpoint = member(&body, &settings.field).as_str().filter(|endpoint| !endpoint.is_empty());
        let endpoint =
            endpoint.ok_or_else(|| format!("backend api: the response has no `{}`", settings.field))?;
        cache::set(key, endpoint, settings.cache_ttl);
        Ok(Some(endpoint.to_owned()))
    }
}

fn is_usable(key: &str) -> bool {
    // Percent-encoding leaves dots as they are, so `.` and `..` would be dot segments in the API's path.
    key.len() <= MAX_KEY && !matches!(key, "" | "." | "..")
}

/// Returns the member with this name, or else at this dotted path. Claim names are often URLs, which contain dots.
fn member<'a>(object: &'a Value, name: &str) -> &'a Value {
    object.get(name).unwrap_or_else(|| name.split('.').fold(object, |value, name| &value[name]))
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    fn load(config: Value) -> Lookup {
        mock::reset();
        mock::backend("api", |request| {
            let known = request.path.contains("acme");
            Ok(if known { Response::json(200, &json!({"endpoint": "shop"})) } else { Response::new(404) })
        });
        mock::load(config).unwrap()
    }

    #[test]
    fn looks_up_each_kind_of_key() {
        for (key, path) in [
            (json!("host"), "/acme.example.com"),
            (json!("subdomain"), "/acme"),
            (json!("path_segment"), "/acme%C3%A9"),
            (json!({"header": "x-customer"}), "/..%2Facme%3F"),
            (json!({"query": "c"}), "/acme2"),
            (json!({"claim": "org.id"}), "/acme3"),
        ] {
            let request = Request::get("/acme%C3%A9/x?c=acme2")
                .with_authority("ACME.example.com:80")
                .with_header("x-customer", "../acme?")
                .with_claims(&json!({"org": {"id": "acme3"}}));
            assert_eq!(
                load(json!({"key": key, "path": "/{key}"})).on_request(&request).unwrap(),
                Verdict::Next
            );
            assert_eq!(request.endpoint().unwrap(), "shop");
            let sent = &mock::fetches("api")[0];
            assert_eq!((sent.path.as_str(), sent.coalesce), (path, true));
        }
    }

    #[test]
    fn caches_known_and_unknown_keys() {
        let plugin = load(json!({}));
        for (seconds, fetches) in [(0, 2), (9, 2), (1, 3), (50, 5)] {
            mock::advance(Duration::from_secs(seconds));
            let status = |host| plugin.on_request(&Request::get("/").with_authority(host)).unwrap().status();
            assert_eq!([status("acme"), status("other")], [None, Some(404)]);
            assert_eq!(mock::fetches("api").len(), fetches);
        }
    }

    #[test]
    fn unusable_keys_get_the_default_without_a_fetch() {
        let plugin = load(json!({"key": {"header": "k"}, "default": "signup"}));
        for key in ["", "..", &"acme".repeat(65)] {
            let request = Request::get("/").with_header("k", key).with_endpoint("internal");
            plugin.on_request(&request).unwrap();
            assert_eq!(request.endpoint().unwrap(), "signup");
        }
        assert!(mock::fetches("api").is_empty());
    }

    #[test]
    fn an_invalid_default_is_refused() {
        let error = mock::load::<Lookup>(json!({"default": "no pe"})).err().unwrap().to_string();
        assert!(error.starts_with("default: \"no pe\" is not an endpoint name"), "{error}");
    }

    #[test]
    fn api_errors_fail_the_call_and_are_not_cached() {
        let plugin = load(json!({"default": "signup"}));
        for status in [500, 200, 200] {
            mock::backend("api", move |_| Ok(Response::json(status, &json!({}))));
            assert!(plugin.on_request(&Request::get("/")).is_err());
        }
    }
}
