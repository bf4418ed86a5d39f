//! Comparison of two lists of routes, by where each sends sample requests: those that any of the routes names.

use std::collections::BTreeSet;

use piko_policy::config::{RouteIndex, qualify};

use super::report::Report;
use crate::config::{EndpointConfig, RouteConfig};
use piko_policy::PatternMap;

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
        let target = route.and_then(|route| route.endpoint.as_deref());
        target.map(|target| guarded.matching(&qualify(target, pattern))).unwrap_or_default()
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
    let old = RouteIndex::new(before);
    let new = RouteIndex::new(after);
    for path in old.paths().chain(new.paths()).collect::<BTreeSet<_>>() {
        let mut changes = BTreeSet::new();
        let parent = path.trim_end_matches('/');
        for sample in [path.to_owned(), format!("{parent}/"), format!("{parent}/{OTHER}")] {
            let named = old.routes(&sample).chain(new.routes(&sample)).flat_map(|route| &route.methods);
            for method in named.map(String::as_str).chain([OTHER]).collect::<BTreeSet<_>>() {
                changes.extend(change(old.first(&sample, method), new.first(&sample, method)));
            }
        }
        for change in changes {
            report.add("routes", format!("changed: {path} {change}"));
        }
    }
}
