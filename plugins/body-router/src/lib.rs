//! Routing by a field of a JSON request body.

use std::collections::BTreeMap;

use piko_plugin_sdk::{Config, Plugin, Protocol, Request, Response, Result, Verdict, config, plugin};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Media types that are never JSON and often large or streamed, so they are not buffered.
const UNBUFFERED: [&str; 3] = ["multipart/", "application/grpc", "application/octet-stream"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BodyRouter {
    /// The field to route by, as member names that are separated by dots.
    field: String,
    /// The endpoint for each value of the field. A key that ends in `*` is a prefix.
    routes: BTreeMap<String, String>,
    /// The endpoint for unmatched requests. If it is unset, they keep their original endpoint.
    default: Option<String>,
    /// Whether unmatched requests get 404 when there is no `default`.
    #[serde(default)]
    strict: bool,
}

#[plugin]
impl Plugin for BodyRouter {
    fn new(config: &Config) -> Result<Self> {
        let router: BodyRouter = config.parse()?;
        if router.field.split('.').any(str::is_empty) {
            return Err("field: expected member names separated by dots, such as model or user.plan".into());
        }
        for (value, endpoint) in &router.routes {
            config::check_endpoint(&format!("routes.{value}"), endpoint)?;
        }
        if let Some(default) = &router.default {
            config::check_endpoint("default", default)?;
        }
        Ok(router)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        if request.protocol() != Protocol::Http {
            return Ok(Verdict::Next);
        }
        let media_type = request.header("content-type").unwrap_or_default().to_ascii_lowercase();
        if matches!(request.method().as_str(), "GET" | "HEAD")
            || UNBUFFERED.iter().any(|prefix| media_type.starts_with(prefix))
        {
            return self.route(request, None);
        }
        Ok(Verdict::ReadBody)
    }

    fn on_request_body(&self, request: &Request, body: &[u8]) -> Result<Verdict> {
        self.route(request, self.value(body).as_deref())
    }
}

impl BodyRouter {
    /// Returns the field as text if it is a string, a number or a boolean. Other members are skipped without being
    /// decoded.
    fn value(&self, body: &[u8]) -> Option<String> {
        let text = std::str::from_utf8(body).ok()?;
        // The service's parser may ignore a byte order mark (RFC 8259, section 8.1).
        let mut json = text.strip_prefix('\u{feff}').unwrap_or(text);
        for name in self.field.split('.') {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            json = members.get(name)?.get();
        }
        // The first byte tells the type. An object, an array and null match no route.
        match json.bytes().next()? {
            b'"' => serde_json::from_str(json).ok(),
            b'{' | b'[' | b'n' => None,
            _ => Some(json.to_owned()),
        }
    }

    /// Returns the endpoint of the route that equals `value`, or else of the route with its longest prefix.
    fn find(&self, value: &str) -> Option<&String> {
        let matches = |key: &str| key.strip_suffix('*').is_some_and(|prefix| value.starts_with(prefix));
        self.routes.get(value).or_else(|| {
            let longest = self.routes.iter().filter(|(key, _)| matches(key)).max_by_key(|(key, _)| key.len());
            longest.map(|(_, endpoint)| endpoint)
        })
    }

    fn route(&self, request: &Request, value: Option<&str>) -> Result<Verdict> {
        let matched = value.and_then(|value| self.find(value));
        if let Some(endpoint) = matched.or(self.default.as_ref()) {
            request.set_endpoint(endpoint)?;
        } else if self.strict {
            let message = format!("no route matches the body's {}\n", self.field);
            return Ok(Response::text(404, message).into());
        }
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn routes_by_exact_value_then_longest_prefix() {
        let routes = json!({"gpt-4": "exact", "gpt-*": "long", "g*": "short", "7": "number"});
        let config = json!({"field": "a.model", "routes": routes, "default": "other"});
        let plugin: BodyRouter = mock::load(config).unwrap();
        for (body, expected) in [
            (r#"{"x": [{"model": "g"}], "a": {"model": "gpt-\u0034"}}"#, "exact"),
            (r#"{"a": {"model": "gpt-5"}}"#, "long"),
            (r#"{"a": {"model": "gemma"}}"#, "short"),
            ("\u{feff}{\"a\": {\"model\": \"gpt-4\"}}", "exact"),
            (r#"{"a": {"model": 7 }}"#, "number"),
            (r#"{"a": {"model": ["gpt-4"]}}"#, "other"),
            (r#"{"a": {"model": "gpt-4"}"#, "other"),
            ("", "other"),
        ] {
            let request = Request::post("/").with_endpoint("named");
            assert_eq!(plugin.on_request(&request).unwrap(), Verdict::ReadBody);
            assert_eq!(plugin.on_request_body(&request, body.as_bytes()).unwrap(), Verdict::Next);
            assert_eq!(request.endpoint().unwrap(), expected, "{body}");
        }
    }

    #[test]
    fn uploads_and_connections_are_not_buffered() {
        let plugin: BodyRouter = mock::load(json!({"field": "a", "routes": {}, "strict": true})).unwrap();
        let upload = Request::post("/").with_header("content-type", "Multipart/form-data; boundary=x");
        assert_eq!(plugin.on_request(&upload).unwrap().status(), Some(404));
        assert_eq!(plugin.on_request(&Request::get("/")).unwrap().status(), Some(404));
        assert_eq!(plugin.on_request(&Request::tcp("db")).unwrap(), Verdict::Next);
    }

    #[test]
    fn rejects_an_invalid_target() {
        for (config, key) in [
            (json!({"field": "a", "routes": {"b": "no pe"}}), "routes.b"),
            (json!({"field": "a", "routes": {}, "default": "no pe"}), "default"),
        ] {
            let error = mock::load::<BodyRouter>(config).err().unwrap().to_string();
            assert!(error.starts_with(&format!("{key}: \"no pe\" is not an endpoint name")), "{error}");
        }
    }

    #[test]
    fn rejects_an_empty_field() {
        assert!(mock::load::<BodyRouter>(json!({"field": "a.", "routes": {}})).is_err());
    }
}
