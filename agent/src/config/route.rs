//! A listener's `routes`: paths that go to other local services.

use http::uri::{Authority, PathAndQuery};
use percent_encoding::percent_decode_str;
use piko_units::{Invalid, text_or_number};
use piko_wire::path::strip_prefix;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::address::{HttpAddr, Protocol, ServiceAddr, parse_addr};

/// A path that goes to another service than the listener's `addr`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteConfig {
    /// A path prefix of whole segments: `/api` matches `/api` and `/api/users`, but not `/apis`.
    #[schemars(example = "/api")]
    pub path: String,
    /// Service address, in the same forms as the listener's `addr`.
    #[serde(deserialize_with = "text_or_number")]
    #[schemars(example = "localhost:4001", extend("type" = ["string", "integer"]))]
    pub addr: String,
    /// Remove `path` from the request's path, and send it in `X-Forwarded-Prefix`.
    #[serde(default)]
    pub strip_prefix: bool,
}

/// A validated route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// See [`RouteConfig::path`]. Without a trailing slash, so `/` is empty.
    pub path: String,
    /// The service.
    pub service: HttpAddr,
    /// The `Host` sent to the service, or `None` to keep the client's.
    pub host: Option<Authority>,
    /// See [`RouteConfig::strip_prefix`].
    pub strip_prefix: bool,
}

/// Validates the routes of the listener at `key`. `host` returns the `Host` for a service.
pub(super) fn resolve(
    key: &str,
    configs: &[RouteConfig],
    host: impl Fn(&HttpAddr) -> Result<Option<Authority>, String>,
) -> Result<Vec<Route>, Invalid> {
    let mut routes: Vec<Route> = Vec::new();
    for (i, config) in configs.iter().enumerate() {
        let invalid =
            |field: &str, message: String| Invalid::new(format!("{key}.routes[{i}].{field}"), message);
        let path = parse_path(&config.path).ok_or_else(|| {
            let message =
                "is not a path prefix; use a form like /api, without wildcards, dot segments or a query";
            invalid("path", format!("{:?} {message}", config.path))
        })?;
        if let Some(earlier) = routes.iter().position(|route| strip_prefix(path, &route.path).is_some()) {
            let message = format!("{:?} is unreachable; move it before routes[{earlier}]", config.path);
            return Err(invalid("path", message));
        }
        let service = match parse_addr(&config.addr, Protocol::Http) {
            Ok(ServiceAddr::Http(service)) => service,
            Ok(ServiceAddr::Tcp(_)) => return Err(invalid("addr", "must be an HTTP service".into())),
            Err(e) => return Err(invalid("addr", e.to_string())),
        };
        let host = host(&service).map_err(|e| Invalid::new(format!("{key}.host_header"), e))?;
        routes.push(Route { path: path.to_owned(), service, host, strip_prefix: config.strip_prefix });
    }
    Ok(routes)
}

/// Returns the path without its trailing slash, or `None` if it is not a plain prefix.
pub(super) fn parse_path(text: &str) -> Option<&str> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let is_plain = |segment: &str| {
        let decoded = percent_decode_str(segment).decode_utf8_lossy();
        !matches!(&*decoded, "" | "." | "..") && !decoded.contains(['/', '\\'])
    };
    let is_path =
        text.starts_with('/') && !text.contains(['*', '?', '#']) && PathAndQuery::try_from(text).is_ok();
    (is_path && path.split('/').skip(1).all(is_plain)).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_must_be_a_plain_prefix() {
        assert_eq!(["/", "/api/", "/a/b"].map(parse_path), [Some(""), Some("/api"), Some("/a/b")]);
        for invalid in ["", "api", "//", "/api/*", "/a?b", "/a//b", "/a/..", "/%2e", "/a%2Fb", "/a b"] {
            assert_eq!(parse_path(invalid), None, "{invalid}");
        }
    }
}
