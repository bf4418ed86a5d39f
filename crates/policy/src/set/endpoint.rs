//! The whole policy of one endpoint: the entries that match it.

use std::sync::Arc;

use http::HeaderValue;
use piko_units::HumanDuration;
use piko_wire::EndpointKey;
use serde::Serialize;
use smol_str::ToSmolStr as _;

use crate::config::Affinity;
use crate::set::entry::Entry;
use crate::steps::CLOSED;

/// The result of one lookup in a [`crate::PolicySet`].
#[derive(Default)]
pub struct EndpointPolicy<'s> {
    /// The matching entries, from least to most specific. Those for other spellings of the name come last.
    pub(crate) entries: Vec<Matched<'s>>,
    /// Whether the endpoint belongs to a named tenant, rather than to the default one.
    pub(crate) has_tenant: bool,
}

/// An entry whose pattern matches an endpoint.
#[derive(Clone, Copy)]
pub(crate) struct Matched<'s> {
    pub(crate) entry: &'s Arc<Entry>,
    /// Whether the pattern spells the name exactly. Otherwise the entry may restrict, but must grant nothing.
    pub(crate) is_exact: bool,
}

/// The rules of one entry, for display.
#[derive(Debug, Serialize)]
pub struct PolicySummary {
    pattern: String,
    rules: Vec<RuleSummary>,
}

#[derive(Debug, Serialize)]
struct RuleSummary {
    rule: String,
    summary: String,
}

impl<'s> EndpointPolicy<'s> {
    /// Returns the endpoint's override of `proxy.timeout`, if it has one.
    pub fn timeout(&self) -> Option<HumanDuration> {
        self.most_specific(|entry| entry.timeout)
    }

    /// Returns the endpoint's override of `proxy.limits.per_endpoint`, if it has one.
    pub fn in_flight(&self) -> Option<u32> {
        self.most_specific(|entry| entry.in_flight)
    }

    /// Returns the session affinity that keeps a client's requests with one agent, if there is one.
    pub fn affinity(&self) -> Option<&'s Affinity> {
        self.most_specific(|entry| entry.affinity.as_ref())
    }

    /// Whether clients can address the endpoint: it is neither internal nor closed.
    pub fn is_reachable(&self) -> bool {
        self.entries
            .iter()
            .all(|Matched { entry, .. }| entry.internal.is_none() && entry.step(CLOSED).is_none())
    }

    /// Whether any entry has a rule that a request must pass.
    pub fn has_rules(&self) -> bool {
        self.entries.iter().any(|matched| matched.entry.has_rules())
    }

    /// Whether the `cors` that applies names `origin`. A lone `*` names none, since it is for requests without
    /// credentials.
    pub(crate) fn lists_origin(&self, origin: &str) -> bool {
        let exact = self.entries.iter().rev().filter(|matched| matched.is_exact);
        let cors = exact.flat_map(|matched| matched.entry.steps()).find_map(|step| step.cors());
        cors.is_some_and(|cors| cors.lists(origin))
    }

    /// Whether the endpoint has an entry of its own, rather than only a pattern that matches it.
    pub(crate) fn has_entry_for(&self, endpoint: &EndpointKey) -> bool {
        let name = endpoint.to_smolstr();
        self.entries.iter().any(|matched| matched.entry.pattern.eq_ignore_ascii_case(&name))
    }

    /// Whether a route leads to another endpoint.
    pub(crate) fn forwards(&self) -> bool {
        self.entries.iter().any(|matched| !matched.entry.route_targets.is_empty())
    }

    /// Whether this `Authorization` value is meant for one of the endpoint's guards.
    pub(crate) fn owns(&self, authorization: &HeaderValue) -> bool {
        self.entries.iter().flat_map(|matched| matched.entry.steps()).any(|step| step.owns(authorization))
    }

    /// The rules of each entry, in the order of evaluation.
    pub fn summary(&self) -> Vec<PolicySummary> {
        let summarize = |entry: &Arc<Entry>| {
            let rules = entry.internal.iter().chain(entry.steps().flat_map(|step| step.rules()));
            let rules =
                rules.map(|rule| RuleSummary { rule: rule.name.to_string(), summary: rule.summary.clone() });
            PolicySummary { pattern: entry.pattern.clone(), rules: rules.collect() }
        };
        self.entries
            .iter()
            .map(|matched| matched.entry)
            .filter(|entry| entry.has_rules())
            .map(summarize)
            .collect()
    }

    /// Returns a setting from the most specific entry that has it and that may set it for this endpoint.
    fn most_specific<T>(&self, setting: impl Fn(&'s Entry) -> Option<T>) -> Option<T> {
        let applies =
            |matched: &&Matched<'s>| matched.is_exact && (matched.entry.covers_tenants || !self.has_tenant);
        self.entries.iter().rev().filter(applies).find_map(|matched| setting(matched.entry))
    }
}
