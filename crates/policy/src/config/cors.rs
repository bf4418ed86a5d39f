//! Cross-origin resource sharing settings: `proxy.endpoints.NAME.cors`.

use http::{HeaderName, Method};
use piko_units::{HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

/// Cross-origin resource sharing (CORS). The node responds to preflight requests and replaces the service's own CORS
/// headers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CorsConfig {
    /// Origins whose pages may read responses: `https://app.example.com`, `https://*.example.com` for all subdomains,
    /// or `*` for any.
    pub origins: Vec<String>,
    /// Methods that pages may use, or `*` for any. Browsers always allow GET, HEAD and POST.
    #[serde(default = "common_methods")]
    pub methods: Vec<String>,
    /// Request headers that pages may set, or `*` for any.
    #[serde(default = "any")]
    pub headers: Vec<String>,
    /// Response headers that pages may read, besides those that browsers always expose. `*` exposes all.
    #[serde(default)]
    pub expose: Vec<String>,
    /// Whether pages may send cookies and other credentials. Not allowed with `*` in `origins` or `expose`.
    #[serde(default)]
    pub credentials: bool,
    /// How long browsers may cache a preflight response. 0 disables caching.
    #[serde(default = "ten_minutes")]
    pub max_age: HumanDuration,
}

fn common_methods() -> Vec<String> {
    ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"].map(str::to_owned).into()
}

fn any() -> Vec<String> {
    vec!["*".to_owned()]
}

fn ten_minutes() -> HumanDuration {
    HumanDuration::secs(600)
}

impl CorsConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        if self.origins.is_empty() {
            let message = "is empty; list origins like https://app.example.com, or remove cors";
            return Err(Invalid::new(format!("{key}.origins"), message));
        }
        let check_each = |field: &str, items: &[String], check: fn(&str) -> Result<(), String>| {
            for (index, item) in items.iter().enumerate() {
                if let Err(why) = check(item) {
                    return Err(Invalid::new(format!("{key}.{field}[{index}]"), format!("{item:?} {why}")));
                }
            }
            Ok(())
        };
        check_each("origins", &self.origins, check_origin)?;
        check_each("methods", &self.methods, check_method)?;
        check_each("headers", &self.headers, check_header)?;
        check_each("expose", &self.expose, check_header)?;
        // Browsers do not honor either wildcard with credentials (Fetch Standard, "CORS protocol and credentials").
        for (field, items) in [("origins", &self.origins), ("expose", &self.expose)] {
            if self.credentials && items.iter().any(|item| item == "*") {
                let message = "\"*\" is not allowed with credentials: true; list each value";
                return Err(Invalid::new(format!("{key}.{field}"), message));
            }
        }
        Ok(())
    }
}

/// Requires the form that browsers send (RFC 6454, section 6.2), since any other would never match.
fn check_origin(origin: &str) -> Result<(), String> {
    if origin == "*" {
        return Ok(());
    }
    let malformed =
        || "is not an origin; write it like https://app.example.com or https://*.example.com".to_owned();
    let example = origin.to_ascii_lowercase().replacen("://*.", "://subdomain.", 1);
    let url = Url::parse(&example).map_err(|_| malformed())?;
    let host = url.host_str().filter(|host| !host.contains('*')).ok_or_else(malformed)?;
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    let serialized = format!("{}://{host}{port}", url.scheme());
    if serialized == example {
        return Ok(());
    }
    let expected =
        if origin.contains("://*.") { serialized.replacen("subdomain", "*", 1) } else { serialized };
    Err(format!("is not an origin as browsers send it; write {expected}"))
}

fn check_method(method: &str) -> Result<(), String> {
    if Method::from_bytes(method.as_bytes()).is_err() || method.bytes().any(|byte| byte.is_ascii_lowercase())
    {
        return Err("is not a method; write it in uppercase, like PUT".to_owned());
    }
    Ok(())
}

fn check_header(name: &str) -> Result<(), String> {
    HeaderName::try_from(name)
        .map(drop)
        .map_err(|_| "is not a valid header name; use letters, digits and dashes".to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn origins_must_be_written_as_browsers_send_them() {
        for origin in
            ["*", "https://A.example", "http://[::1]:3000", "https://*.a.example:8443", "tauri://localhost"]
        {
            assert_eq!(check_origin(origin), Ok(()), "{origin}");
        }
        for origin in
            ["", "null", "a.example", "localhost:3000", "https://*", "https://a*.example", "https://u@a"]
        {
            assert!(check_origin(origin).is_err(), "{origin}");
        }
        assert!(check_origin("https://*.a.example:443/").unwrap_err().ends_with("write https://*.a.example"));
    }

    #[test]
    fn invalid_values_name_their_key() {
        for (text, key) in [
            ("{origins: []}", "c.origins"),
            ("{origins: ['*'], credentials: true}", "c.origins"),
            ("{origins: ['https://a'], expose: ['*'], credentials: true}", "c.expose"),
            ("{origins: ['*', 'https://a/b']}", "c.origins[1]"),
            ("{origins: ['*'], methods: [put]}", "c.methods[0]"),
            ("{origins: ['*'], headers: ['a, b']}", "c.headers[0]"),
        ] {
            let config: CorsConfig = serde_yaml::from_str(text).unwrap();
            assert_eq!(config.validate("c").unwrap_err().key, key, "{text}");
        }
    }
}
