//! Routes taken together: those that can never match, loops, and the endpoints that they lead to.

use std::collections::HashMap;

use piko_units::Invalid;
use piko_wire::path::{self, Matching, Segment};

use super::routes::{RequestPattern, RouteConfig};
use crate::matcher::pattern::PatternMap;

/// The maximum number of hops that the search for a loop follows, so that a long chain takes linear time. A request
/// fails much earlier.
const MAX_HOPS: usize = 64;

/// The routes of one entry, filed by their folded paths so that a check takes linear time.
pub struct RouteIndex<'c> {
    routes: Vec<(&'c RouteConfig, RequestPattern)>,
    by_path: HashMap<Vec<String>, Vec<usize>>,
}

impl<'c> RouteIndex<'c> {
    /// Indexes validated routes.
    pub fn new(routes: &'c [RouteConfig]) -> RouteIndex<'c> {
        let routes: Vec<_> = routes.iter().map(|route| (route, route.pattern())).collect();
        let mut by_path: HashMap<_, Vec<_>> = HashMap::new();
        for (i, (_, pattern)) in routes.iter().enumerate() {
            by_path.entry(fold(&pattern.segments)).or_default().push(i);
        }
        RouteIndex { routes, by_path }
    }

    /// The paths that the routes name.
    pub fn paths(&self) -> impl Iterator<Item = &'c str> {
        self.routes.iter().map(|(route, _)| route.split_path().0)
    }

    /// The routes that match a request for `path` with some method, in order.
    pub fn routes(&self, path: &str) -> impl Iterator<Item = &'c RouteConfig> {
        self.matching(path).into_iter().map(|at| self.routes[at].0)
    }

    /// The route that a request gets.
    pub fn first(&self, path: &str, method: &str) -> Option<&'c RouteConfig> {
        let method = method.to_ascii_uppercase().parse().ok()?;
        let mut matching = self.matching(path).into_iter().map(|at| &self.routes[at]);
        matching
            .find(|(_, pattern)| pattern.matches_method(&method, Matching::Exact))
            .map(|(route, _)| *route)
    }

    /// Returns the positions of the routes that match `path` with some method, in order.
    fn matching(&self, path: &str) -> Vec<usize> {
        let Some(segments) = path::segments(path) else { return Vec::new() };
        let folded = fold(&segments);
        let filed = (0..=folded.len()).filter_map(|length| self.by_path.get(&folded[..length])).flatten();
        let matches = |i: &usize| {
            let (route, pattern) = &self.routes[*i];
            pattern.matches(path, &segments, if route.opens() { Matching::Exact } else { Matching::Loose })
        };
        let mut found: Vec<_> = filed.copied().filter(matches).collect();
        found.sort_unstable();
        found
    }
}

fn fold(segments: &[Segment<'_>]) -> Vec<String> {
    segments.iter().map(|segment| String::from_utf8_lossy(segment).to_lowercase()).collect()
}

/// Rejects a route whose every request an earlier one takes.
pub(super) fn check_reachable(routes: &[RouteConfig], key: &str) -> Result<(), Invalid> {
    let index = RouteIndex::new(routes);
    for (i, (route, pattern)) in index.routes.iter().enumerate() {
        let mut earlier = index.matching(route.split_path().0);
        earlier.retain(|at| {
            let (other, matched) = &index.routes[*at];
            // A route that comes back to this entry is skipped there, which gives later ones their turn.
            let returns = other.strip_prefix && other.endpoint.is_none();
            *at < i && !returns && (!matched.is_whole_path() || pattern.is_whole_path())
        });
        if let Some(first) = hiding_route(&index, &earlier, &pattern.methods) {
            let message =
                format!("is unreachable, because routes[{first}] matches first; move it up or remove it");
            return Err(Invalid::new(format!("{key}[{i}]"), message));
        }
    }
    Ok(())
}

/// Returns the first of the routes at the positions `earlier` that takes all of `methods`. If they are all taken, but
/// by different routes, returns the route that takes the first method.
fn hiding_route(index: &RouteIndex<'_>, earlier: &[usize], methods: &[http::Method]) -> Option<usize> {
    let taker = |methods: &[http::Method]| {
        earlier.iter().copied().find(|at| index.routes[*at].1.covers_methods(methods))
    };
    if let Some(at) = taker(methods) {
        return Some(at);
    }
    let takers = methods.iter().map(|method| taker(std::slice::from_ref(method)));
    takers.collect::<Option<Vec<_>>>()?.first().copied()
}

/// Rejects a route whose own path comes back to where it has been. `entries` are the routes by pattern.
pub(super) fn check_loops<'c>(
    entries: impl Iterator<Item = (&'c str, &'c [RouteConfig])> + Clone,
) -> Result<(), Invalid> {
    match route_loops(entries).next() {
        Some((_, invalid)) => Err(invalid),
        None => Ok(()),
    }
}

/// Finds every route loop, with the names that it visits and its error. `entries` are the validated routes by pattern.
pub fn route_loops<'c>(
    entries: impl Iterator<Item = (&'c str, &'c [RouteConfig])> + Clone,
) -> impl Iterator<Item = (Vec<String>, Invalid)> {
    let entries = entries.filter(|(_, routes)| !routes.is_empty());
    let indexes =
        PatternMap::new(entries.clone().map(|(pattern, routes)| (pattern, RouteIndex::new(routes))));
    let routes =
        entries.flat_map(|(pattern, routes)| routes.iter().enumerate().map(move |route| (pattern, route)));
    routes.filter_map(move |(pattern, (i, route))| {
        let visited = find_loop(&indexes, pattern, route)?;
        let cycle: Vec<_> = visited.iter().map(|(name, path)| format!("{name} {path}")).collect();
        let message = format!("is a route loop ({}); remove one of these routes", cycle.join(" -> "));
        let invalid = Invalid::new(format!("proxy.endpoints.{pattern}.routes[{i}].endpoint"), message);
        Some((visited.into_iter().map(|(name, _)| name).collect(), invalid))
    })
}

/// Follows a request for the path of `first` from the entry `pattern`. If it comes back to where it has been, returns
/// the endpoints and paths on its way.
fn find_loop<'c>(
    indexes: &PatternMap<RouteIndex<'c>>,
    pattern: &str,
    first: &'c RouteConfig,
) -> Option<Vec<(String, &'c str)>> {
    let mut route = first;
    let mut path = first.split_path().0;
    let methods = first.pattern().methods;
    let mut visited = vec![(pattern.to_owned(), path)];
    loop {
        let from = &visited.last()?.0;
        let target = qualify(route.endpoint.as_deref()?, from);
        if route.strip_prefix {
            path = path::strip(path, route.pattern().segments.len()).1;
        }
        // A pattern may send some paths of all its endpoints to one of them.
        if (target == *from && visited.len() > 1) || visited.len() > MAX_HOPS {
            return None;
        }
        let is_repeated = visited.contains(&(target.clone(), path));
        let next = indexes.matching(&target).into_iter().rev().find_map(|index| {
            let mut matching = index.matching(path).into_iter().map(|at| &index.routes[at]);
            Some(matching.find(|(_, pattern)| pattern.covers_methods(&methods))?.0)
        });
        visited.push((target, path));
        if is_repeated {
            return Some(visited);
        }
        route = next?;
    }
}

/// Puts a route's target in the tenant of the entry `from`, unless it names one.
pub fn qualify(target: &str, from: &str) -> String {
    match from.split_once('/') {
        Some((tenant, _)) if !target.contains('/') => format!("{tenant}/{target}"),
        _ => target.to_owned(),
    }
}

/// Returns patterns for the endpoints that the routes of the entry `from` lead to.
pub(crate) fn target_patterns<'c>(from: &'c str, routes: &'c [RouteConfig]) -> impl Iterator<Item = String> {
    let spans_tenants = from.contains(['*', '?']) && !from.contains('/');
    routes.iter().filter_map(|route| route.endpoint.as_deref()).flat_map(move |target| {
        let in_any_tenant = (spans_tenants && !target.contains('/')).then(|| format!("*/{target}"));
        std::iter::once(qualify(target, from)).chain(in_any_tenant)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn is_reachable(routes: &str) -> bool {
        check_reachable(&serde_yaml::from_str::<Vec<_>>(routes).unwrap(), "routes").is_ok()
    }

    #[test]
    fn a_route_that_earlier_ones_hide_is_rejected() {
        for routes in [
            "[{path: /, public: true}, {path: /admin}]",
            "[{path: /admin}, {path: /ADMIN/a, public: true}]",
            "[{path: /a, methods: [GET]}, {path: /a/b, methods: [head]}]",
            "[{path: /a, methods: [GET]}, {path: /a, methods: [PUT]}, {path: /a, methods: [PUT, GET]}]",
            "[{path: /a}, {path: = /a/}]",
            "[{path: = /a, public: true}, {path: =/a}]",
        ] {
            assert!(!is_reachable(routes), "{routes}");
        }
        for routes in [
            "[{path: /admin}, {path: /, public: true}]",
            "[{path: /a, public: true}, {path: /A}]",
            "[{path: /a, methods: [GET]}, {path: /a}]",
            "[{path: = /a, redirect: /a/}, {path: = /a/}, {path: /a}]",
            "[{path: /v1, strip_prefix: true}, {path: /v1/admin}]",
        ] {
            assert!(is_reachable(routes), "{routes}");
        }
    }
}
