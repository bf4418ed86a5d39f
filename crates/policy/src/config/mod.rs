//! The entries of `proxy.endpoints`. The doc comments of fields are user documentation, shown by `piko config print`.
//!
//! Start with `endpoints.rs`, which has one entry and the validation of all. Most other files have the settings of one
//! key. `route_graph.rs` checks routes against each other.

mod access;
mod affinity;
mod auth_methods;
mod compress;
mod cors;
mod endpoints;
mod headers;
mod not_null;
mod rate_limit;
mod route_graph;
mod routes;

pub use access::{AccessConfig, AuthMethodConfig, AuthProviders, LoginRuleConfig, TokenRuleConfig};
pub use affinity::{Affinity, AffinityConfig};
pub(crate) use auth_methods::ForwardAuthSettings;
pub use auth_methods::{BasicAuthConfig, ClientCertConfig, ForwardAuthConfig, PluginRuleConfig};
pub use compress::{CompressConfig, CompressSettings, ContentCoding};
pub use cors::CorsConfig;
pub use endpoints::{EndpointConfig, EndpointProtocol, TlsMode, validate};
pub use headers::{HeaderEditsConfig, HeadersConfig};
pub use rate_limit::{RateLimitConfig, RateLimitKey};
pub(crate) use route_graph::target_patterns;
pub use route_graph::{RouteIndex, qualify, route_loops};
pub(crate) use routes::RequestPattern;
pub use routes::{RespondConfig, RouteConfig};

pub use crate::matcher::claims::{ClaimValue, ClaimsConfig};
