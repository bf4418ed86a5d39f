//! Path rules of one host, as routes of a listener and, for blocked paths, of the nodes.

use std::collections::HashMap;

use serde_yaml::{Mapping, Value};

use crate::agent::{Agent, clip};
use crate::service::Service;

/// The path of a rule that matches every request.
pub(crate) const ROOT: &str = "/";
pub(crate) const NOT_FOUND: u16 = 404;
/// The difference from a rule that matches by string prefix or regular expression.
pub(crate) const WHOLE_SEGMENTS: &str = "a route matches whole segments from the start of the path";

/// Bounds the search for shadowed rules, which is quadratic.
const MAX_RULES: usize = 256;

#[derive(Clone, PartialEq)]
pub(crate) enum Target {
    Service(Service),
    /// A fixed response.
    Status(u16),
}

impl Target {
    pub(crate) fn service(&self) -> Option<&Service> {
        match self {
            Target::Service(service) => Some(service),
            Target::Status(_) => None,
        }
    }
}

pub(crate) struct PathRule {
    /// The rule's name in messages.
    pub(crate) source: String,
    pub(crate) path: String,
    pub(crate) target: Target,
}

/// Rules by host, in the order in which the hosts first appear.
#[derive(Default)]
pub(crate) struct Sites {
    all: Vec<(String, Vec<PathRule>)>,
    indexes: HashMap<String, usize>,
}

impl Sites {
    pub(crate) fn add(&mut self, host: &str, rule: PathRule, agent: &mut Agent) {
        if !agent.reserve(rule.path.len() + rule.target.service().map_or(0, Service::size)) {
            return;
        }
        let index = *self.indexes.entry(host.to_ascii_lowercase()).or_insert(self.all.len());
        if index == self.all.len() {
            self.all.push((host.to_owned(), Vec::new()));
        }
        self.all[index].1.push(rule);
    }

    pub(crate) fn contains(&self, host: &str) -> bool {
        self.indexes.contains_key(&host.to_ascii_lowercase())
    }

    pub(crate) fn into_hosts(self) -> Vec<(String, Vec<PathRule>)> {
        self.all
    }
}

/// The route path for a literal prefix. `None` if it has anything but plain segments.
pub(crate) fn route_path(prefix: &str) -> Option<String> {
    if prefix.is_empty() || prefix == ROOT {
        return Some(ROOT.to_owned());
    }
    let path = prefix.strip_suffix('/').unwrap_or(prefix);
    let is_plain = |segment: &str| {
        !["", ".", ".."].contains(&segment)
            && segment.chars().all(|c| c.is_ascii_alphanumeric() || "-_.~@".contains(c))
    };
    path.strip_prefix('/')?.split('/').all(is_plain).then(|| path.to_owned())
}

/// Combines rules, of which the first match wins, into one listener. Paths that no rule matches get 404. `None` if no
/// rule has a service.
pub(crate) fn combine(rules: Vec<PathRule>, agent: &mut Agent) -> Option<Service> {
    let mut rules = reachable(rules, agent);
    let last = rules.last()?;
    if last.path != ROOT {
        let source = last.source.clone();
        rules.push(PathRule { source, path: ROOT.into(), target: Target::Status(NOT_FOUND) });
    }
    let mut main = rules.iter().rev().find_map(|rule| rule.target.service())?.clone();
    // The listener's TLS settings apply to all of its HTTPS routes.
    if let Some(https) = rules.iter().rev().filter_map(|rule| rule.target.service()).find(|to| to.is_https())
    {
        main = main.with("tls", https.listener.get("tls").cloned());
    }
    for rule in &mut rules {
        match &rule.target {
            Target::Service(service) if service.has_settings_of(&main) => {
                if main.adopt_node_keys(service) {
                    agent
                        .note(format!("{}: all paths of an endpoint share one bandwidth limit", rule.source));
                }
            }
            Target::Service(_) => {
                let reason = format!(
                    "has another login, header rule or TLS setting than the rest of its host, so it needs its own \
                     endpoint; the nodes' snippet blocks {} ({WHOLE_SEGMENTS})",
                    clip(&rule.path)
                );
                agent.protection(rule.source.as_str(), reason);
                rule.target = Target::Status(NOT_FOUND);
            }
            Target::Status(_) if rule.path == ROOT => {
                let what = "leaves the other paths of its host unpublished (if another machine serves those, give each \
                            an endpoint of its own, and join them with `routes` on the nodes)";
                agent.node_protection(&rule.source, what);
            }
            Target::Status(_) => {
                let what =
                    format!("blocks {} ({WHOLE_SEGMENTS}; check what else it matched)", clip(&rule.path));
                agent.node_protection(&rule.source, &what);
            }
        }
    }
    let routes = listener_routes(&rules, &main);
    let blocks = node_routes(&rules);
    Some(main.with("routes", routes).with_node_key("routes", blocks))
}

/// Removes the rules that an earlier one shadows.
fn reachable(rules: Vec<PathRule>, agent: &mut Agent) -> Vec<PathRule> {
    let mut kept: Vec<PathRule> = Vec::new();
    for rule in rules {
        let covers = |earlier: &&PathRule| {
            let rest = rule.path.strip_prefix(earlier.path.as_str());
            earlier.path == ROOT || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        match kept.iter().find(covers) {
            Some(earlier) if earlier.target == rule.target => {}
            // The original patterns may differ, so the rule may have matched requests after all.
            Some(earlier) => {
                agent.protection(rule.source.as_str(), format!("is shadowed by {}", earlier.source));
            }
            None if kept.len() >= MAX_RULES && rule.path != ROOT => {
                agent
                    .protection(rule.source.as_str(), format!("exceeds {MAX_RULES} path rules for one host"));
            }
            None => kept.push(rule),
        }
    }
    kept
}

fn listener_routes(rules: &[PathRule], main: &Service) -> Option<Vec<Value>> {
    let last =
        rules.iter().rposition(|rule| rule.target.service().is_some_and(|to| to.addr() != main.addr()))?;
    let to_route = |rule: &PathRule| Some(route(&rule.path, "addr", rule.target.service()?.addr().into()));
    Some(rules[..=last].iter().filter_map(to_route).collect())
}

fn node_routes(rules: &[PathRule]) -> Option<Vec<Value>> {
    let last = rules.iter().rposition(|rule| rule.target.service().is_none())?;
    let to_route = |rule: &PathRule| match rule.target {
        Target::Status(status) => {
            route(&rule.path, "respond", Mapping::from_iter([("status".into(), status.into())]).into())
        }
        // A route without an action passes the request to the endpoint itself.
        Target::Service(_) => {
            Value::Mapping(Mapping::from_iter([("path".into(), rule.path.as_str().into())]))
        }
    };
    Some(rules[..=last].iter().map(to_route).collect())
}

/// A route of a listener or a node.
pub(crate) fn route(path: &str, action: &str, value: Value) -> Value {
    Value::Mapping(Mapping::from_iter([("path".into(), path.into()), (action.into(), value)]))
}
