//! The `Destination` of a WebDAV COPY or MOVE (RFC 4918, section 10.3), which must not get around a route.

use std::sync::Arc;

use http::Method;
use piko_wire::header_log::HeaderLog;
use piko_wire::path::{self, Matching, RequestPath};
use piko_wire::rewrite::Url;

use crate::failure::Failure;
use crate::request::PolicyRequest;
use crate::route::{Action, Route};

/// An entry's choice among its routes, kept because a later route may strip a prefix.
#[derive(Clone)]
pub(crate) struct Selection {
    /// The routes that the entry could choose from.
    pub(crate) routes: Vec<Arc<Route>>,
    /// The route that matched the request's own path.
    pub(crate) found: Option<Arc<Route>>,
    /// The length of the prefix that had been stripped when the entry chose.
    pub(crate) offset: usize,
}

/// Returns the paths that the request may write to. A service may or may not remove a query from `Destination`, so both
/// forms are listed.
pub(crate) fn targets(request: &PolicyRequest<'_>, edits: &HeaderLog) -> Vec<String> {
    let mut targets = Vec::new();
    if !["COPY", "MOVE"].iter().any(|name| name.eq_ignore_ascii_case(request.head.method.as_str())) {
        return targets;
    }
    for named in request.headers(edits).get_all("destination") {
        let named = String::from_utf8_lossy(named.as_bytes());
        let target = match Url::parse(&named) {
            Some(url) if !url.scheme.is_empty() => url.rest,
            _ => &*named,
        };
        targets.push(target.to_owned());
        if let Some((path, _)) = target.split_once(['?', '#']) {
            targets.push(path.to_owned());
        }
    }
    targets
}

/// Checks that a request on the route `found` may write to a path of the route `other`.
pub(crate) fn check_route(found: Option<&Arc<Route>>, other: Option<&Arc<Route>>) -> Result<(), Failure> {
    let is_public = |route: Option<&Arc<Route>>| route.is_some_and(|route| route.public);
    // Behind a route that forwards, the path would meet guards that this request does not.
    let guards =
        |route: &Arc<Route>| matches!(route.action, Action::Forward { .. }) || route.is_bypassed_by(None);
    let bypasses = other.map(Arc::as_ptr) != found.map(Arc::as_ptr) && other.is_some_and(guards);
    let leaves_public_route = is_public(found) && !is_public(other);
    if bypasses || leaves_public_route { Err(Failure::AccessDenied) } else { Ok(()) }
}

impl Selection {
    /// Checks that `target` is under the stripped prefix, and harmless to a service that does not know that prefix. To
    /// such a service, `/dav/a` is what clients call `/dav/dav/a`.
    pub(crate) fn check(&self, method: &Method, target: &str, stripped: &str) -> Result<(), Failure> {
        path::strip_prefix(target, stripped).ok_or(Failure::AccessDenied)?;
        let path = [stripped.get(self.offset..).ok_or(Failure::AccessDenied)?, target].concat();
        let parsed = RequestPath::parse(&path).ok_or(Failure::AmbiguousPath)?;
        for matching in [Matching::Loose, Matching::Exact] {
            let other = self.routes.iter().find(|route| {
                let pattern = &route.pattern;
                let is_ambiguous = parsed.is_ambiguous_for(&pattern.segments, pattern.is_whole_path());
                pattern.matches_method(method, matching)
                    && (pattern.matches(&path, &parsed.segments, matching)
                        || (is_ambiguous && matching == Matching::Loose))
            });
            check_route(self.found.as_ref(), other)?;
        }
        Ok(())
    }
}
