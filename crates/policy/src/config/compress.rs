//! Response compression: `proxy.endpoints.NAME.compress`.

use piko_units::{ByteSize, Invalid};
use schemars::JsonSchema;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

const DEFAULT_TYPES: [&str; 12] = [
    "text/*",
    "application/json",
    "application/*+json",
    "application/x-ndjson",
    "application/xml",
    "application/*+xml",
    "application/javascript",
    "application/wasm",
    "image/svg+xml",
    "image/x-icon",
    "font/ttf",
    "font/otf",
];

/// Whether to compress responses, or how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
#[non_exhaustive]
pub enum CompressConfig {
    /// With the default settings, or not at all.
    Enabled(bool),
    /// With these settings.
    Custom(CompressSettings),
}

/// The settings of response compression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct CompressSettings {
    /// Content codings, in order of preference: `zstd`, `br` or `gzip`.
    pub encodings: Vec<ContentCoding>,
    /// A response whose `Content-Length` is smaller stays as it is.
    pub min_size: ByteSize,
    /// Media types to compress. `*` matches any text. `text/event-stream` must be listed by name.
    pub types: Vec<String>,
}

/// A compression format (RFC 9110, section 8.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ContentCoding {
    /// Zstandard.
    Zstd,
    /// Brotli.
    Br,
    /// Gzip.
    Gzip,
}

impl Default for CompressSettings {
    fn default() -> Self {
        CompressSettings {
            encodings: vec![ContentCoding::Zstd, ContentCoding::Br, ContentCoding::Gzip],
            min_size: ByteSize(1 << 10),
            types: DEFAULT_TYPES.map(str::to_owned).into(),
        }
    }
}

impl ContentCoding {
    /// Returns the coding's name in `Accept-Encoding` and `Content-Encoding`.
    pub fn name(self) -> &'static str {
        match self {
            ContentCoding::Zstd => "zstd",
            ContentCoding::Br => "br",
            ContentCoding::Gzip => "gzip",
        }
    }
}

impl CompressConfig {
    /// Returns the settings to compress with, or `None` if compression is off.
    pub(crate) fn settings(&self) -> Option<CompressSettings> {
        match self {
            CompressConfig::Enabled(is_enabled) => is_enabled.then(CompressSettings::default),
            CompressConfig::Custom(settings) => Some(settings.clone()),
        }
    }

    pub(super) fn validate(&self, key: &str) -> Result<(), Invalid> {
        let CompressConfig::Custom(CompressSettings { encodings, types, .. }) = self else { return Ok(()) };
        for (name, is_empty) in [("encodings", encodings.is_empty()), ("types", types.is_empty())] {
            if is_empty {
                return Err(Invalid::new(
                    format!("{key}.{name}"),
                    "is empty; remove the key, or set `compress: false`",
                ));
            }
        }
        let is_valid = |name: &&String| {
            name.contains('/') && !name.contains([';', ' ', ',']) && name.matches('*').count() < 2
        };
        if let Some(name) = types.iter().find(|name| !is_valid(name)) {
            return Err(Invalid::new(
                format!("{key}.types"),
                format!("{name:?} is not a media type; expected a value like text/html or text/*"),
            ));
        }
        Ok(())
    }
}

/// This is not derived, because an untagged enum would hide which key is wrong.
impl<'de> Deserialize<'de> for CompressConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CompressConfig, D::Error> {
        struct BoolOrSettings;

        impl<'de> Visitor<'de> for BoolOrSettings {
            type Value = CompressConfig;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("true, false, or a mapping with encodings, min_size and types")
            }

            fn visit_bool<E>(self, is_enabled: bool) -> Result<CompressConfig, E> {
                Ok(CompressConfig::Enabled(is_enabled))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<CompressConfig, A::Error> {
                CompressSettings::deserialize(MapAccessDeserializer::new(map)).map(CompressConfig::Custom)
            }
        }

        deserializer.deserialize_any(BoolOrSettings)
    }
}
