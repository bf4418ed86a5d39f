//! `routes`: the choice of each entry's route, and the responses that routes generate. The evaluation follows those
//! that forward.

use std::sync::Arc;

use http::{Method, header};
use piko_units::Invalid;
use piko_wire::Protocol;
use piko_wire::path::{self, Matching, RequestPath};

use crate::failure::Failure;
use crate::request::Stop;
use crate::route::webdav::{self, Selection};
use crate::route::{Action, Route};
use crate::rule::{Decision, Rule};
use crate::step::{Check, Compile, Context, Origin, PolicyStep, Source, Visit};

/// Finds the entry's first route that matches.
pub(super) struct MatchRoutes(Vec<Arc<Route>>);

/// Sends the response of the route that [`MatchRoutes`] has found, if it has one. Routes forward only after all steps,
/// so a response of any entry takes precedence over the forwarding of another.
pub(super) struct ApplyRoutes;

impl Compile for MatchRoutes {
    fn compile(source: &mut Source<'_>) -> Result<Option<MatchRoutes>, Invalid> {
        let routes = source.config.routes.iter().enumerate();
        let routes: Vec<_> =
            routes.map(|(i, route)| Arc::new(Route::new(source.pattern, i, route))).collect();
        Ok((!routes.is_empty()).then_some(MatchRoutes(routes)))
    }
}

impl PolicyStep for MatchRoutes {
    fn rules(&self) -> Vec<&Rule> {
        self.0.iter().map(|route| &route.rule).collect()
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, visit: &'a mut Visit) -> Check<'a> {
        if cx.request.protocol != Protocol::Http {
            return Check::Ready(Ok(()));
        }
        visit.route = match self.select(cx, visit) {
            Ok(route) => route.cloned(),
            Err(failure) => return Check::Ready(Err(failure.into())),
        };
        // A public route that forwards within its own entry, as `strip_prefix` alone does, stays public. A request that
        // has left the entry and returns must authenticate, because that route was meant for another service.
        let mut route = visit.route.as_ref();
        if route.is_none() && cx.origin == Origin::Route && visit.is_exact && visit.was_public {
            route = visit.routes_taken.last().map(|taken| &taken.route);
        }
        visit.is_public = route.is_some_and(|route| route.public);
        cx.replaces_token |= visit.is_public && visit.replaces_token;
        Check::Ready(Ok(()))
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("routes")
    }
}

impl MatchRoutes {
    /// Selects the request's route. A WebDAV COPY or MOVE also writes to its `Destination`, and must not get around the
    /// route of that path.
    fn select(&self, cx: &mut Context<'_>, visit: &Visit) -> Result<Option<&Arc<Route>>, Failure> {
        let head = &cx.request.head;
        let found = self.find(cx, visit, head.uri.path())?;
        let targets = webdav::targets(cx.request, cx.edits);
        for target in &targets {
            // The service may or may not remove the prefix that routes have stripped.
            webdav::check_route(found, self.find(cx, visit, target)?)?;
            if let Some(rest) = path::strip_prefix(target, &cx.effects.stripped) {
                webdav::check_route(found, self.find(cx, visit, rest)?)?;
            }
        }
        if !targets.is_empty() {
            let routes = self.untaken(visit).cloned().collect();
            let offset = cx.effects.stripped.len();
            cx.effects.selections.push(Selection { routes, found: found.cloned(), offset });
        }
        Ok(found)
    }

    /// Returns the routes that have not yet forwarded this request.
    fn untaken(&self, visit: &Visit) -> impl Iterator<Item = &Arc<Route>> {
        self.0
            .iter()
            .filter(move |route| !visit.routes_taken.iter().any(|taken| Arc::ptr_eq(&taken.route, route)))
    }

    /// Finds the first route that matches `path`.
    ///
    /// A route that restricts matches every spelling. One that opens matches only the exact one, and rejects the others
    /// if they would get around it: `/ADMIN` must not reach the service when `/admin` goes to a guarded endpoint.
    fn find(&self, cx: &Context<'_>, visit: &Visit, path: &str) -> Result<Option<&Arc<Route>>, Failure> {
        let head = &cx.request.head;
        // A preflight follows the route of the request that it announces.
        let announced =
            if cx.follows_preflight { head.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD) } else { None };
        let announced = announced.and_then(|method| Method::from_bytes(method.as_bytes()).ok());
        let method = announced.as_ref().unwrap_or(&head.method);
        let parsed = RequestPath::parse(path).ok_or(Failure::AmbiguousPath)?;
        let matches = |route: &Route, matching| {
            route.pattern.matches(path, &parsed.segments, matching)
                && route.pattern.matches_method(method, matching)
        };

        let mut found = None;
        // These routes would match if the request were spelled differently.
        let mut missed = Vec::new();
        for route in self.untaken(visit) {
            let pattern = &route.pattern;
            if parsed.is_ambiguous_for(&pattern.segments, pattern.is_whole_path())
                && pattern.matches_method(method, Matching::Loose)
            {
                return Err(Failure::AmbiguousPath);
            }
            if !matches(route, Matching::Loose) {
                continue;
            }
            // A redirect or `strip_prefix` would move the rest to the start.
            if route.opens && path::has_authority(path::strip(path, pattern.segments.len()).1) {
                return Err(Failure::AmbiguousPath);
            }
            if !route.opens || (visit.is_exact && matches(route, Matching::Exact)) {
                found = Some(route);
                break;
            }
            missed.push(route);
        }

        if missed.into_iter().any(|route| route.is_bypassed_by(found.map(|found| &**found))) {
            return Err(if visit.is_exact { Failure::AmbiguousPath } else { Failure::AccessDenied });
        }
        Ok(found)
    }
}

impl Compile for ApplyRoutes {
    fn compile(source: &mut Source<'_>) -> Result<Option<ApplyRoutes>, Invalid> {
        Ok((!source.config.routes.is_empty()).then_some(ApplyRoutes))
    }
}

impl PolicyStep for ApplyRoutes {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, visit: &'a mut Visit) -> Check<'a> {
        let Some(route) = &visit.route else { return Check::Ready(Ok(())) };
        Check::Ready(apply(route, cx))
    }
}

fn apply(route: &Route, cx: &mut Context<'_>) -> Result<(), Stop> {
    if !cx.effects.is_permitted && !matches!(route.action, Action::Serve) {
        return Err(Failure::NotPermitted.into());
    }
    match (route.response(&cx.request.head.uri), &route.action) {
        // A preflight that follows routes has not authenticated, so it must not get a route's response.
        (Some(_), _) if cx.follows_preflight => return Err(Failure::AccessDenied.into()),
        (Some(response), _) => {
            let is_allowed = response.status().as_u16() < 400;
            cx.record(&route.rule, if is_allowed { Decision::Allowed } else { Decision::Denied });
            return Err(Stop::Respond(Box::new(response)));
        }
        // The evaluation records this route if it follows it.
        (None, Action::Forward { .. }) => {}
        (None, _) if route.public => cx.record(&route.rule, Decision::Allowed),
        (None, _) => cx.effects.trace(&route.rule, "allowed"),
    }
    Ok(())
}
