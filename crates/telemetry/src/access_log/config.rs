//! Access log configuration and header filtering.

use http::{HeaderMap, HeaderName, header};
use piko_units::Invalid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fields::Side;
use crate::log::check_level;

/// Headers that are never logged, regardless of the allow and block lists.
const SECRET: [HeaderName; 7] = [
    header::AUTHORIZATION,
    header::PROXY_AUTHORIZATION,
    header::COOKIE,
    header::SET_COOKIE,
    HeaderName::from_static("x-piko-authorization"),
    HeaderName::from_static("x-api-key"),
    HeaderName::from_static("x-auth-token"),
];

/// The access log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AccessLogConfig {
    /// `debug`, `info`, `warn` or `error`.
    #[serde(deserialize_with = "crate::log::lowercase")]
    pub level: String,
    /// Fields to log; see docs/reference/access-log.md. Default: the most commonly used fields.
    pub fields: Vec<String>,
    /// Log only responses with this status or higher. 0: all. Requests that a node or agent failed to serve are always
    /// logged.
    pub min_status: u16,
    /// Log one in this many requests with a status below 400; all others are logged. Node and agent sample the same
    /// requests if they use the same value. 1: log every request.
    pub sample_one_in: u32,
    /// Request headers to log. Default: none. Tokens and cookies are never logged.
    pub request_headers: HeaderLists,
    /// Response headers to log.
    pub response_headers: HeaderLists,
    /// Disable the access log.
    pub disable: bool,
}

/// Headers to log, as either an allow list or a block list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HeaderLists {
    /// Log only these headers.
    pub allow_list: Vec<String>,
    /// Log all headers except these.
    pub block_list: Vec<String>,
}

impl Default for AccessLogConfig {
    fn default() -> Self {
        AccessLogConfig {
            level: "info".into(),
            fields: Vec::new(),
            min_status: 0,
            sample_one_in: 1,
            request_headers: HeaderLists::default(),
            response_headers: HeaderLists::default(),
            disable: false,
        }
    }
}

impl AccessLogConfig {
    /// Validates the settings. `key` is this section's path in the configuration.
    pub fn validate(&self, key: &str, side: Side) -> Result<(), Invalid> {
        check_level(&format!("{key}.level"), &self.level)?;
        side.mask(&self.fields).map_err(|invalid| Invalid::new(format!("{key}.fields"), invalid))?;
        if self.min_status > 599 {
            return Err(Invalid::new(format!("{key}.min_status"), "must be 0 or a status up to 599"));
        }
        if self.sample_one_in == 0 {
            return Err(Invalid::new(format!("{key}.sample_one_in"), "must be 1 or more"));
        }
        for (side, lists) in
            [("request_headers", &self.request_headers), ("response_headers", &self.response_headers)]
        {
            if !lists.allow_list.is_empty() && !lists.block_list.is_empty() {
                let key = format!("{key}.{side}");
                return Err(Invalid::new(key, "cannot define both allow list and block list"));
            }
        }
        Ok(())
    }
}

impl HeaderLists {
    /// The headers to log, as a JSON object of value lists. Returns `None` if neither list is set.
    pub fn show(&self, headers: &HeaderMap) -> Option<String> {
        if self.allow_list.is_empty() && self.block_list.is_empty() {
            return None;
        }
        let named = |list: &[String], name: &str| list.iter().any(|listed| listed.eq_ignore_ascii_case(name));
        let mut logged = serde_json::Map::new();
        for (name, value) in headers {
            let allowed = named(&self.allow_list, name.as_str());
            let not_blocked = !self.block_list.is_empty() && !named(&self.block_list, name.as_str());
            if SECRET.contains(name) || !(allowed || not_blocked) {
                continue;
            }
            let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
            let values = logged.entry(name.as_str()).or_insert_with(|| serde_json::json!([]));
            if let Some(values) = values.as_array_mut() {
                values.push(value.into());
            }
        }
        Some(serde_json::Value::Object(logged).to_string())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn only_listed_headers_and_never_secrets() {
        let mut headers = HeaderMap::new();
        for (name, value) in [("accept", "x"), ("x-id", "1"), ("authorization", "Bearer s"), ("cookie", "s")]
        {
            headers.insert(name, value.parse().unwrap());
        }
        headers.append("x-id", "2".parse().unwrap());
        let lists = |allow: &[&str], block: &[&str]| HeaderLists {
            allow_list: allow.iter().map(|name| name.to_string()).collect(),
            block_list: block.iter().map(|name| name.to_string()).collect(),
        };
        assert_eq!(lists(&[], &[]).show(&headers), None);
        assert_eq!(lists(&["X-Id", "Authorization"], &[]).show(&headers).unwrap(), r#"{"x-id":["1","2"]}"#);
        assert_eq!(lists(&[], &["x-id"]).show(&headers).unwrap(), r#"{"accept":["x"]}"#);
    }
}
