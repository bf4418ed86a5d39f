//! The name of a rule, as logs, metrics and `piko explain` show it, and its decisions.

use std::sync::OnceLock;

use prometheus::{IntCounter, IntCounterVec};
use smol_str::SmolStr;

/// A rule's effect on one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The rule let the request through.
    Allowed,
    /// The rule stopped the request.
    Denied,
    /// The rule would have denied the request, but has `enforce: false`.
    NotEnforced,
}

impl Decision {
    pub(crate) fn of_violation(enforce: bool) -> Decision {
        if enforce { Decision::Denied } else { Decision::NotEnforced }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Decision::Allowed => "allowed",
            Decision::Denied => "denied",
            Decision::NotEnforced => "not_enforced",
        }
    }
}

/// A rule, named after its key: `shop.access.any_of[1]`.
pub(crate) struct Rule {
    pub(crate) name: SmolStr,
    /// A description without secrets.
    pub(crate) summary: String,
    /// The counter of each [`Decision`]. It is created on first use, so that unused rules add no series.
    counters: [OnceLock<IntCounter>; 3],
}

impl Rule {
    pub(crate) fn new(pattern: &str, key: &str, summary: String) -> Rule {
        Rule { name: format!("{pattern}.{key}").into(), summary, counters: Default::default() }
    }

    /// Removes the rule's series from the metric.
    pub(crate) fn forget(&self, metric: &IntCounterVec) {
        for decision in [Decision::Allowed, Decision::Denied, Decision::NotEnforced] {
            // The removal fails for a series that was never used.
            let _ = metric.remove_label_values(&[self.name.as_str(), decision.as_str()]);
        }
    }

    pub(crate) fn count(&self, decision: Decision, metric: &IntCounterVec) {
        let create = || metric.with_label_values(&[self.name.as_str(), decision.as_str()]);
        self.counters[decision as usize].get_or_init(create).inc();
    }
}
