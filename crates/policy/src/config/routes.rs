//! Routes: `proxy.endpoints.NAME.routes`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use http::{HeaderName, HeaderValue, Method, Uri};
use piko_units::Invalid;
use piko_wire::{EndpointKey, headers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use piko_wire::path::{self, Matching, Segment};

/// Maximum size of a fixed response body in bytes.
const MAX_BODY: usize = 64 << 10;

/// A rule for some paths of an endpoint. Set at most one of `endpoint`, `redirect` and `respond`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteConfig {
    /// A prefix of whole, decoded path segments: `/api` matches `/api/x`, but not `/apix`. With `= ` in front, as
    /// in `= /app`, only that one path.
    pub path: String,
    /// Methods that the route applies to. GET includes HEAD. Empty: all.
    #[serde(default, deserialize_with = "super::not_null::not_null")]
    pub methods: Vec<String>,
    /// Skip this entry's `access.any_of`, or else `proxy.auth`. IP lists and limits still apply.
    #[serde(default)]
    pub public: bool,
    /// Send the request to this endpoint, in the same tenant unless written as `TENANT/NAME`.
    #[serde(default)]
    pub endpoint: Option<String>,
    /// Remove `path` from the request, and send it as `x-forwarded-prefix`.
    #[serde(default)]
    pub strip_prefix: bool,
    /// Redirect with 308 to this path or URL, followed by the rest of the request's path and its query.
    #[serde(default)]
    pub redirect: Option<String>,
    /// Send a fixed response.
    #[serde(default)]
    pub respond: Option<RespondConfig>,
}

/// A fixed response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RespondConfig {
    /// 200 to 599.
    pub status: u16,
    /// The body, at most 64 KiB.
    #[serde(default)]
    pub body: String,
    /// Response headers. `content-type` defaults to plain text.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
}

impl RouteConfig {
    pub(super) fn validate(&self, key: &str) -> Result<(), Invalid> {
        let invalid = |name: &str, message: String| Invalid::new(format!("{key}.{name}"), message);
        self.check_path().map_err(|message| invalid("path", message))?;
        for method in &self.methods {
            check_method(method).map_err(|message| invalid("methods", message))?;
        }

        let forwards = self.endpoint.is_some() || self.strip_prefix;
        let actions = [forwards, self.redirect.is_some(), self.respond.is_some()];
        if actions.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(Invalid::new(
                key,
                "set only one of endpoint (with strip_prefix), redirect and respond",
            ));
        }
        if let Some(target) = &self.endpoint {
            check_endpoint(target).map_err(|message| invalid("endpoint", message))?;
        }
        if let Some(target) = &self.redirect {
            self.check_redirect(target).map_err(|message| invalid("redirect", message))?;
        }
        if let Some(respond) = &self.respond {
            respond.validate(&format!("{key}.respond"))?;
        }
        Ok(())
    }

    fn check_path(&self) -> Result<(), String> {
        if self.path.contains(['*', '?', '#', ';']) || path::segments(self.split_path().0).is_none() {
            let message = "must be a plain prefix like /api or an exact path like \"= /api\", without wildcards, a query \
                           or dot segments";
            return Err(format!("{:?} {message}", self.path));
        }
        if let Some(syntax) = pattern_syntax(&self.path) {
            let fix = "routes have no parameters, lists or regular expressions; use the prefix before it, or \
                       percent-encode a literal character";
            return Err(format!("{:?} contains {syntax:?}, but {fix}", self.path));
        }
        Ok(())
    }

    fn check_redirect(&self, target: &str) -> Result<(), String> {
        let uri = target.parse::<Uri>().ok().filter(|uri| uri.query().is_none() && !target.contains('#'));
        let is_path = target.starts_with('/') && !target.starts_with("//");
        if !uri.is_some_and(|uri| is_path || matches!(uri.scheme_str(), Some("http" | "https"))) {
            return Err(format!("{target:?} must be a path or an http(s) URL, without a query"));
        }
        if is_path && self.pattern().matches_path(target) {
            return Err(format!(
                "{target} matches this route again, which is a redirect loop; to redirect only one path, write \
                 path: \"= {}\"",
                self.split_path().0
            ));
        }
        Ok(())
    }

    /// Returns the path without its `=`, and whether it had one.
    pub(super) fn split_path(&self) -> (&str, bool) {
        self.path.strip_prefix('=').map_or((&self.path, false), |path| (path.trim_start(), true))
    }

    /// The requests that a validated route matches.
    pub(crate) fn pattern(&self) -> RequestPattern {
        let (path, is_whole) = self.split_path();
        let segments = path::segments(path).unwrap_or_default();
        RequestPattern {
            segments: segments.into_iter().map(|segment| Cow::Owned(segment.into_owned())).collect(),
            extent: if is_whole {
                Extent::Whole { has_trailing_slash: path.ends_with('/') }
            } else {
                Extent::Prefix
            },
            methods: self
                .methods
                .iter()
                .filter_map(|method| method.to_ascii_uppercase().parse().ok())
                .collect(),
        }
    }

    /// Whether the route grants something, so that only the exact spelling of its path may match.
    pub(crate) fn opens(&self) -> bool {
        self.public || self.endpoint.is_some() || self.strip_prefix || self.redirect.is_some()
    }
}

fn check_method(method: &str) -> Result<(), String> {
    // These are valid tokens, but no request that reaches a route has one.
    if method.contains(['*', '|']) || ["ANY", "ALL", "CONNECT"].contains(&&*method.to_ascii_uppercase()) {
        let fix = "list one method per item, or remove the key to match all";
        return Err(format!("{method:?} matches no request; {fix}"));
    }
    if Method::try_from(method).is_err() {
        return Err(format!("{method:?} is not an HTTP method"));
    }
    Ok(())
}

fn check_endpoint(target: &str) -> Result<(), String> {
    let key = target.parse::<EndpointKey>().map_err(|error| error.to_string())?;
    if key.endpoint.is_wildcard() {
        return Err("must name one endpoint, not a wildcard".into());
    }
    Ok(())
}

/// Returns the characters that mark a path as another router's pattern. Literal paths such as `/v1/jobs:run` and
/// `/$metadata` have none.
fn pattern_syntax(path: &str) -> Option<&'static str> {
    let marks = ["{", "}", "<", ">", "[", "]", "|", "^", "/:", ".:", "-:", "(:", "/(", ".+", ",/", " /"];
    let path = path.trim_start_matches(['=', ' ']);
    if let Some(mark) = marks.into_iter().find(|mark| path.contains(mark)) {
        return Some(mark);
    }
    if path.ends_with('$') { Some("$") } else { None }
}

/// The paths and methods of a route.
pub(crate) struct RequestPattern {
    pub(crate) segments: Vec<Segment<'static>>,
    extent: Extent,
    /// The methods that match. An empty list matches all.
    pub(crate) methods: Vec<Method>,
}

/// The part of a request's path that a route's segments must cover.
enum Extent {
    Prefix,
    Whole { has_trailing_slash: bool },
}

impl RequestPattern {
    /// Whether the route is for one path, as in `= /app`, rather than for a prefix.
    pub(crate) fn is_whole_path(&self) -> bool {
        matches!(self.extent, Extent::Whole { .. })
    }

    /// Whether the route matches `path`, which the caller has split into `segments`.
    pub(crate) fn matches(&self, path: &str, segments: &[Segment<'_>], matching: Matching) -> bool {
        if !path::starts_with(segments, &self.segments, matching) {
            return false;
        }
        match self.extent {
            Extent::Prefix => true,
            Extent::Whole { has_trailing_slash } => {
                segments.len() == self.segments.len()
                    && (matching == Matching::Loose || has_trailing_slash == path.ends_with('/'))
            }
        }
    }

    pub(super) fn matches_path(&self, path: &str) -> bool {
        path::segments(path).is_some_and(|segments| self.matches(path, &segments, Matching::Exact))
    }

    /// Whether the route matches the method. A route for GET also matches HEAD.
    pub(crate) fn matches_method(&self, method: &Method, matching: Matching) -> bool {
        let is = |name: &Method| match matching {
            Matching::Exact => name == method,
            Matching::Loose => name.as_str().eq_ignore_ascii_case(method.as_str()),
        };
        self.methods.is_empty()
            || self.methods.iter().any(|own| is(own) || (own == Method::GET && is(&Method::HEAD)))
    }

    /// Whether the route matches every one of `methods`, where an empty list stands for all methods.
    pub(super) fn covers_methods(&self, methods: &[Method]) -> bool {
        let is_covered = |method| self.matches_method(method, Matching::Exact);
        self.methods.is_empty() || (!methods.is_empty() && methods.iter().all(is_covered))
    }
}

impl RespondConfig {
    fn validate(&self, key: &str) -> Result<(), Invalid> {
        if !(200..600).contains(&self.status) {
            return Err(Invalid::new(format!("{key}.status"), "must be from 200 to 599"));
        }
        if self.body.len() > MAX_BODY || !self.body.is_empty() && matches!(self.status, 204 | 205 | 304) {
            let message = "must have at most 64 KiB, and be empty for status 204, 205 and 304";
            return Err(Invalid::new(format!("{key}.body"), message));
        }
        for (name, value) in &self.headers {
            let is_valid = HeaderName::try_from(name).is_ok_and(|name| !headers::is_not_forwarded(&name));
            if !is_valid || HeaderValue::from_bytes(value.as_bytes()).is_err() {
                let message = "is not a valid header, or is one that the node sets itself";
                return Err(Invalid::new(format!("{key}.headers.{name}"), message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::pattern_syntax;

    #[test]
    fn patterns_of_other_routers_differ_from_literal_paths() {
        for path in ["/a/{id}", "= /a/:id", "/<int:id>", "/[id]", "/(a|b)", "/a/.+", "/a$", "/a, /b"] {
            assert!(pattern_syntax(path).is_some(), "{path}");
        }
        for path in ["= /a", "/v1/jobs:run", "/$metadata", "/Items(1)", "/c++", "/~a/@b", "/%7Bid%7D"] {
            assert_eq!(pattern_syntax(path), None, "{path}");
        }
    }
}
