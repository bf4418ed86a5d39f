//! Extra handshake headers, for an intermediary or plugin that requires more than a token.

use std::fmt;

use http::{HeaderMap, HeaderName, HeaderValue};
use piko_units::Secret;
use piko_wire::headers;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

/// A list of `NAME: VALUE` entries, or a mapping. The values are treated as secrets.
#[derive(Debug, Clone, Default)]
pub struct ExtraHeaders(HeaderMap);

impl ExtraHeaders {
    /// The headers, with every value marked sensitive.
    pub(crate) fn map(&self) -> &HeaderMap {
        &self.0
    }

    /// Adds a header. Errors never include the value.
    fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        let parsed: HeaderName =
            name.trim().parse().map_err(|_| format!("{:?} is not a valid header name", name.trim()))?;
        let of_connection = headers::is_not_forwarded(&parsed) && !parsed.as_str().starts_with("x-piko-");
        if of_connection {
            return Err(format!("{parsed} is set for each connection and cannot be overridden"));
        }
        let mut value = HeaderValue::from_bytes(value.trim().as_bytes())
            .map_err(|_| format!("the value of {parsed} is not a valid header value"))?;
        value.set_sensitive(true);
        self.0.append(parsed, value);
        Ok(())
    }
}

impl Serialize for ExtraHeaders {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.keys().map(|name| format!("{name}: {}", Secret::SHOWN)))
    }
}

impl<'de> Deserialize<'de> for ExtraHeaders {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Headers;
        impl<'de> Visitor<'de> for Headers {
            type Value = ExtraHeaders;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("headers like `x-api-key: KEY`")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<ExtraHeaders, A::Error> {
                let mut all = ExtraHeaders::default();
                while let Some(line) = list.next_element::<Secret>()? {
                    let split = line.expose().split_once(':');
                    // Flags and environment variables are split at commas.
                    let (name, value) = split.ok_or_else(|| {
                        A::Error::custom(
                            "each entry must be `NAME: VALUE`; set values that contain a comma in the file",
                        )
                    })?;
                    all.add(name, value).map_err(A::Error::custom)?;
                }
                Ok(all)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ExtraHeaders, A::Error> {
                let mut all = ExtraHeaders::default();
                while let Some((name, value)) = map.next_entry::<String, Secret>()? {
                    all.add(&name, value.expose()).map_err(A::Error::custom)?;
                }
                Ok(all)
            }
        }
        deserializer.deserialize_any(Headers)
    }
}

impl JsonSchema for ExtraHeaders {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "ExtraHeaders".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["array", "object"], "items": { "type": "string" } })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn headers_parse_from_list_or_mapping_and_values_are_redacted() {
        let read = |json: &str| serde_json::from_str::<ExtraHeaders>(json);
        for json in
            [r#"["x-api-key: hunter2", "X-Team:a:b"]"#, r#"{"x-api-key": "hunter2", "X-Team": "a:b"}"#]
        {
            let headers = read(json).unwrap();
            assert_eq!(headers.map()["x-api-key"], "hunter2");
            assert_eq!(headers.map()["x-team"], "a:b");
            let shown = format!("{headers:?} {}", serde_json::to_string(&headers).unwrap());
            assert!(shown.contains("x-api-key") && !shown.contains("hunter2"), "{shown}");
        }
        assert!(read(r#"{"x-piko-authorization": "Bearer t"}"#).is_ok());
        for invalid in [
            r#"["hunter2"]"#,
            r#"["connection: hunter2"]"#,
            r#"{"host": "hunter2"}"#,
            r#"{"a b": "hunter2"}"#,
            r#"{"x": "hunter2\nx: y"}"#,
            r#"{"x": "${KEY}"}"#,
        ] {
            let error = read(invalid).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
