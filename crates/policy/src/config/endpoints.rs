//! Per-endpoint settings and policies: `proxy.endpoints`.

use std::collections::BTreeMap;

use piko_units::{ByteSize, HumanDuration, Invalid};
use piko_wire::EndpointKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::{AccessConfig, AuthMethodConfig, AuthProviders};
use super::affinity::AffinityConfig;
use super::compress::CompressConfig;
use super::cors::CorsConfig;
use super::headers::HeadersConfig;
use super::rate_limit::RateLimitConfig;
use super::route_graph;
use super::routes::RouteConfig;

/// The policy of an endpoint, or of all endpoints that match a pattern. For `timeout`, `in_flight`, `affinity`,
/// `protocol`, `cors` and `compress`, the most specific entry wins. All other keys apply from every matching entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct EndpointConfig {
    /// Overrides `proxy.timeout`. 0: no limit.
    pub timeout: Option<HumanDuration>,
    /// Overrides `proxy.limits.per_endpoint`. Endpoints served by a wildcard listener use the wildcard's limit. 0: no
    /// limit.
    pub in_flight: Option<u32>,
    /// Route all requests of a client to the same agent: `{cookie: NAME}`, `{header: NAME}` or `{client_ip: true}`.
    pub affinity: Option<AffinityConfig>,
    /// Custom domains of the endpoint, such as `shop.example.org` or `*.example.org`.
    pub hosts: Vec<String>,
    /// For a TCP endpoint with `hosts`: accept TLS connections for them on the proxy port, and `terminate` TLS or pass it
    /// through (`passthrough`).
    pub tls: Option<TlsMode>,
    /// A public port of the endpoint on every node.
    pub port: Option<u16>,
    /// `port` is a UDP port.
    pub udp: bool,
    /// What the endpoint's Go Piko agents serve, since they do not declare it: `http`, `tcp` or `any`. Default: both,
    /// but not TCP if it would bypass a policy or plugin, and not HTTP if the endpoint has `port` or `tls`.
    pub protocol: Option<EndpointProtocol>,
    /// IP lists and authentication.
    #[serde(deserialize_with = "super::not_null::not_null", skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessConfig>,
    /// Hide the endpoint from clients. Only routes, plugins and `forward_auth` reach it.
    pub internal: bool,
    /// Rules by path and method. The first match applies.
    pub routes: Vec<RouteConfig>,
    /// Request rate limit.
    pub rate_limit: Option<RateLimitConfig>,
    /// Bytes per second in each direction, for each endpoint on each node.
    pub bandwidth: Option<ByteSize>,
    /// Maximum size of a request body. A larger one gets 413.
    pub max_body: Option<ByteSize>,
    /// Cross-origin resource sharing, handled by the node.
    pub cors: Option<CorsConfig>,
    /// Edits of request and response headers.
    pub headers: Option<HeadersConfig>,
    /// Compress responses: `true`, or `{encodings, min_size, types}`.
    pub compress: Option<CompressConfig>,
}

/// The handling of TLS for a TCP endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TlsMode {
    /// The service receives the encrypted connection, and has its own certificate.
    Passthrough,
    /// The node decrypts the connection.
    Terminate,
}

/// The traffic that is sent to Go Piko's agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndpointProtocol {
    /// Only HTTP requests.
    Http,
    /// Only TCP connections.
    Tcp,
    /// Both, even if a TCP client can then bypass HTTP policies and plugins.
    Any,
}

impl EndpointConfig {
    /// The items of `access.any_of`.
    pub fn auth_methods(&self) -> impl Iterator<Item = &AuthMethodConfig> {
        self.access.iter().flat_map(|access| access.any_of.iter().flatten())
    }

    fn validate(&self, key: &str, providers: &AuthProviders<'_>, underscores: bool) -> Result<(), Invalid> {
        let key = |name: &str| format!("{key}.{name}");
        if let Some(affinity) = &self.affinity {
            affinity.checked(&key("affinity"), underscores)?;
        }
        if let Some(access) = &self.access {
            access.validate(&key("access"), providers)?;
        }
        for (i, route) in self.routes.iter().enumerate() {
            route.validate(&key(&format!("routes[{i}]")))?;
        }
        route_graph::check_reachable(&self.routes, &key("routes"))?;
        if let Some(limit) = &self.rate_limit {
            limit.validate(&key("rate_limit"))?;
        }
        if self.bandwidth.is_some_and(|bandwidth| bandwidth.0 < 1 << 10) {
            return Err(Invalid::new(key("bandwidth"), "must be at least 1KiB; remove the key for no limit"));
        }
        if let Some(compress) = &self.compress {
            compress.validate(&key("compress"))?;
        }
        if let Some(cors) = &self.cors {
            cors.validate(&key("cors"))?;
        }
        if let Some(headers) = &self.headers {
            headers.validate(&key("headers"))?;
        }
        Ok(())
    }
}

/// Validates `proxy.endpoints`. `underscores` is whether header names with underscores are forwarded.
///
/// # Errors
/// Returns the first invalid key.
pub fn validate(
    endpoints: &BTreeMap<String, EndpointConfig>,
    providers: &AuthProviders<'_>,
    underscores: bool,
) -> Result<(), Invalid> {
    for (pattern, endpoint) in endpoints {
        let key = format!("proxy.endpoints.{pattern}");
        if let Err(e) = pattern.replace(['*', '?'], "x").parse::<EndpointKey>() {
            return Err(Invalid::new(key, e.to_string()));
        }
        endpoint.validate(&key, providers, underscores)?;
    }
    route_graph::check_loops(endpoints.iter().map(|(pattern, entry)| (pattern.as_str(), &entry.routes[..])))
}
