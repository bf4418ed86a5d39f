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
        let invalid = |name: &str, message: String| Err(Invalid::new(format!("{key}.{name}"), message));
        if self.path.contains(['*', '?', '#', ';']) || path::segments(self.split_path().0).is_none() {
            let message = "must be a plain prefix like /api or an exact path like \"= /api\", without wildcards, a query \
                           or dot segments";
            return invalid("path", format!("{:?} {message}", self.path));
        }
        if let Some(syntax) = pattern_syntax(&self.path) {
            let fix = "routes have no parameters, lists or regular expressions; use the prefix before it, or \
                       percent-encode a literal character";
            return invalid("path", format!("{:?} contains {syntax:?}, but {fix}", self.path));
        }
        for method in &self.methods {
            // These are valid tokens, but no request that reaches a route has one.
            if method.contains(['*', '|'])
                || ["ANY", "ALL", "CONNECT"].contains(&&*method.to_ascii_uppercase())
            {
                let fix = "list one method per item, or remove the key to match all";
                return invalid("methods", format!("{method:?} matches no request; {fix}"));
            }
            if Method::try_from(method.as_str()).is_err() {
                return invalid("methods", format!("{method:?} is not an HTTP method"));
            }
        }
        let responds = [self.redirect.is_some(), self.respond.is_some()];
        let forwards = self.endpoint.is_some() || self.strip_prefix;
        if responds.into_iter().chain([forwards]).filter(|set| *set).count() > 1 {
            return Err(Invalid::new(
                key,
                "set only one of endpoint (with strip_prefix), redirect and respond",
            ));
        }
        match self.endpoint.as_deref().map(str::parse::<EndpointKey>) {
            Some(Err(e)) => return invalid("endpoint", e.to_string()),
            Some(Ok(target)) if target.endpoint.is_wildcard() => {
                return invalid("endpoint", "must name one endpoint, not a wildcard".into());
            }
            _ => {}
        }
        if let Some(target) = &self.redirect {
            let uri = target.parse::<Uri>().ok().filter(|uri| uri.query().is_none() && !target.contains('#'));
            let is_path = target.starts_with('/') && !target.starts_with("//");
            if !uri.is_some_and(|uri| is_path || matches!(uri.scheme_str(), Some("http" | "https"))) {
                return invalid(
                    "redirect",
                    format!("{target:?} must be a path or an http(s) URL, without a query"),
                );
            }
            if is_path && self.pattern().matches_path(target) {
                return invalid(
                    "redirect",
                    format!(
                        "{target} matches this route again, which is a redirect loop; to redirect only one path, write \
                         path: \"= {}\"",
                        self.split_path().0
                    ),
                );
            }
        }
        self.respond.as_ref().map_or(Ok(()), |respond| respond.validate(&format!("{key}.respond")))
    }

    /// The path without its `=`, and whether it had one.
    pub(super) fn split_path(&self) -> (&str, bool) {
        self.path.strip_prefix('=').map_or((&self.path, false), |path| (path.trim_start(), true))
    }

    /// The requests that a validated route matches.
    pub(crate) fn pattern(&self) -> RequestPattern {
        let (path, is_whole) = self.split_path();
        let segments = path::segments(path).unwrap_or_default();
        RequestPattern {
            segments: segments.into_iter().map(|segment| Cow::Owned(segment.into_owned())).collect(),
            trailing_slash: is_whole.then(|| path.ends_with('/')),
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

/// What marks a path as another router's pattern. Literal paths such as `/v1/jobs:run` and `/$metadata` have none.
fn pattern_syntax(path: &str) -> Option<&'static str> {
    let marks = ["{", "}", "<", ">", "[", "]", "|", "^", "/:", ".:", "-:", "(:", "/(", ".+", ",/", " /"];
    let path = path.trim_start_matches(['=', ' ']);
    marks.into_iter().find(|mark| path.contains(mark)).or(path.ends_with('$').then_some("$"))
}

/// The paths and methods of a route.
pub(crate) struct RequestPattern {
    pub(crate) segments: Vec<Segment<'static>>,
    /// For an exact path, whether it ends with a slash. `None` for a prefix.
    pub(crate) trailing_slash: Option<bool>,
    /// Empty: all.
    pub(crate) methods: Vec<Method>,
}

impl RequestPattern {
    /// `segments` are those of `path`.
    pub(crate) fn matches(&self, path: &str, segments: &[Segment<'_>], matching: Matching) -> bool {
        let is_whole = |slash: bool| {
            segments.len() == self.segments.len()
                && (matching == Matching::Loose || slash == path.ends_with('/'))
        };
        path::starts_with(segments, &self.segments, matching) && self.trailing_slash.is_none_or(is_whole)
    }

    pub(super) fn matches_path(&self, path: &str) -> bool {
        path::segments(path).is_some_and(|segments| self.matches(path, &segments, Matching::Exact))
    }

    pub(crate) fn matches_method(&self, method: &Method, matching: Matching) -> bool {
        let is = |name: &Method| match matching {
            Matching::Exact => name == method,
            Matching::Loose => name.as_str().eq_ignore_ascii_case(method.as_str()),
        };
        self.methods.is_empty()
            || self.methods.iter().any(|own| is(own) || own == Method::GET && is(&Method::HEAD))
    }

    /// Whether it matches every one of `methods`, where none stands for all.
    pub(super) fn covers_methods(&self, methods: &[Method]) -> bool {
        let is_covered = |method| self.matches_method(method, Matching::Exact);
        self.methods.is_empty() || !methods.is_empty() && methods.iter().all(is_covered)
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
