//! Comparison of two lists of routes, by where each sends sample requests: those that any of the routes names.

use std::collections::{BTreeSet, HashMap};

use piko_wire::path::{self, Segment};

use super::report::Report;
use crate::config::{EndpointConfig, RouteConfig};
use crate::matcher::pattern::PatternMap;

/// Stands for the methods and path segments that no route names.
const OTHER: &str = "~other~";

/// `guarded` has the entries that were internal or had `access`.
pub(super) fn compare(
    pattern: &str,
    before: &[RouteConfig],
    after: &[RouteConfig],
    guarded: &PatternMap<&EndpointConfig>,
    report: &mut Report<'_>,
) {
    if before == after {
        return;
    }
    let policies = |route: Option<&RouteConfig>| {
        let Some(target) = route.and_then(|route| route.endpoint.as_deref()) else { return Vec::new() };
        match pattern.split_once('/').filter(|_| !target.contains('/')) {
            Some((tenant, _)) => guarded.matching(&format!("{tenant}/{target}")),
            None => guarded.matching(target),
        }
    };
    let change = |old: Option<&RouteConfig>, new: Option<&RouteConfig>| {
        let is_public = |route: Option<&RouteConfig>| route.is_some_and(|route| route.public);
        let blocks =
            |route: Option<&RouteConfig>| route.is_some_and(|r| r.respond.is_some() || r.redirect.is_some());
        let is_rerouted =
            old.and_then(|route| route.endpoint.as_ref()) != new.and_then(|route| route.endpoint.as_ref());
        if is_public(new) && !is_public(old) {
            Some("is now public")
        } else if blocks(new) {
            None
        } else if blocks(old) {
            Some("now reaches the service")
        } else if is_rerouted && policies(new).iter().any(|entry| entry.internal) {
            Some("now reaches an internal endpoint")
        } else {
            let was_guarded = is_rerouted && policies(old).iter().any(|entry| entry.access.is_some());
            was_guarded.then_some("no longer goes to a guarded endpoint")
        }
    };
    let (old, new) = (Index::new(before), Index::new(after));
    let paths: BTreeSet<_> = before.iter().chain(after).map(|route| route.path.as_str()).collect();
    for path in paths {
        let mut changes = BTreeSet::new();
        for sample in [path.to_owned(), format!("{}/{OTHER}", path.trim_end_matches('/'))] {
            let (old, new) = (old.candidates(&sample), new.candidates(&sample));
            let named = old.iter().chain(&new).flat_map(|route| &route.methods).cloned();
            for method in named.chain([OTHER.to_owned()]).collect::<BTreeSet<_>>() {
                let method = [method];
                let [old, new] =
                    [&old, &new].map(|all| all.iter().copied().find(|r| r.covers(&sample, &method)));
                changes.extend(change(old, new));
            }
        }
        changes.into_iter().for_each(|change| report.add("routes", format!("changed: {path} {change}")));
    }
}

/// Routes by path, so that a comparison of long lists is not quadratic.
struct Index<'r>(HashMap<Vec<Segment<'r>>, Vec<(usize, &'r RouteConfig)>>);

impl<'r> Index<'r> {
    fn new(routes: &'r [RouteConfig]) -> Index<'r> {
        let mut index = HashMap::<_, Vec<_>>::new();
        for (at, route) in routes.iter().enumerate() {
            index.entry(path::segments(&route.path).unwrap_or_default()).or_default().push((at, route));
        }
        Index(index)
    }

    /// The routes whose path is a prefix of `path`, in their order.
    fn candidates(&self, path: &str) -> Vec<&'r RouteConfig> {
        let segments = path::segments(path).unwrap_or_default();
        let segments: Vec<Segment<'r>> =
            segments.into_iter().map(|segment| segment.into_owned().into()).collect();
        let prefixes = (0..=segments.len()).filter_map(|length| self.0.get(&segments[..length]));
        let mut found: Vec<_> = prefixes.flatten().copied().collect();
        found.sort_unstable_by_key(|(at, _)| *at);
        found.into_iter().map(|(_, route)| route).collect()
    }
}
