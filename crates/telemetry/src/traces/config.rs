//! Tracing configuration.

use std::collections::BTreeMap;

use http::{HeaderName, HeaderValue, Uri, uri::Scheme};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use piko_net::tls::ClientTlsConfig;
use piko_units::{Invalid, Secret};

/// Request tracing with OpenTelemetry.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TracesConfig {
    /// OTLP collector, such as `http://localhost:4317`. Over HTTP, `/v1/traces` is appended. Empty:
    /// `OTEL_EXPORTER_OTLP_ENDPOINT`; if that is unset, tracing is off and `traceparent` is forwarded unchanged.
    pub endpoint: String,
    /// `grpc`, on port 4317 of most collectors, or `http` (protobuf, on port 4318).
    pub protocol: TracesProtocol,
    /// Fraction of requests to trace, from 0 to 1, if the caller made no sampling decision. The service sees a sampled
    /// request in `traceparent`; other requests are forwarded unchanged.
    pub sample_ratio: f64,
    /// Service name of the spans. Empty: `OTEL_SERVICE_NAME`, or else `piko-server` or `piko-agent`.
    pub service_name: String,
    /// Headers to send to the collector, such as an API key. Can only be set in the file.
    pub headers: BTreeMap<String, Secret>,
    /// TLS settings for an `https://` collector.
    pub tls: ClientTlsConfig,
}

/// The span export protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TracesProtocol {
    /// OTLP/gRPC.
    #[default]
    Grpc,
    /// OTLP/HTTP with protobuf.
    Http,
}

impl Default for TracesConfig {
    fn default() -> Self {
        TracesConfig {
            endpoint: String::new(),
            protocol: TracesProtocol::default(),
            sample_ratio: 0.01,
            service_name: String::new(),
            headers: BTreeMap::new(),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl TracesConfig {
    /// Validates the settings without contacting the collector.
    pub fn validate(&self) -> Result<(), Invalid> {
        if !(0.0..=1.0).contains(&self.sample_ratio) {
            let message = format!("must be from 0 to 1, not {}", self.sample_ratio);
            return Err(Invalid::new("traces.sample_ratio", message));
        }
        let is_valid = |uri: &Uri| {
            let scheme = uri.scheme();
            uri.authority().is_some() && (scheme == Some(&Scheme::HTTP) || scheme == Some(&Scheme::HTTPS))
        };
        if !self.endpoint.is_empty() && !self.endpoint.parse().as_ref().is_ok_and(is_valid) {
            let message = format!("{:?} is not a collector URL like http://localhost:4317", self.endpoint);
            return Err(Invalid::new("traces.endpoint", message));
        }
        for (name, value) in &self.headers {
            if name.parse::<HeaderName>().is_err()
                || HeaderValue::from_bytes(value.expose().as_bytes()).is_err()
            {
                return Err(Invalid::new(
                    "traces.headers",
                    format!("invalid header name or value: {name:?}"),
                ));
            }
        }
        self.tls.validate("traces.tls")
    }
}
