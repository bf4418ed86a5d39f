//! What the manual promises for a request. It is written from the manual and docs/internals/request.md, and shares no
//! code with the node.
//!
//! [`way`] applies the policies and the token, [`attempts`] runs the plugins, retries and fallbacks, [`authors`] decides
//! whose edits count, and [`view`] lists what each party sees. Where the manual is silent, the model allows either result.

mod attempts;
mod authors;
mod view;
mod way;

pub(super) use attempts::predict;

use super::config::Endpoint;
use super::rule::Rule;
use super::witness::Party;

#[derive(Debug, Default)]
pub(super) struct Prediction<'a> {
    /// The request hooks and services that get the request, in order.
    pub(super) steps: Vec<Step<'a>>,
    /// The client's status is one of these. The list is empty if the manual leaves the rest open after `steps`.
    pub(super) statuses: Vec<u16>,
    /// What every later hook sees.
    pub(super) later_hooks: Vec<Expected<'a>>,
    /// The endpoints whose auth service may be asked.
    pub(super) asked: Vec<Endpoint>,
    /// The endpoints whose rate limit counts the request.
    pub(super) counted: Vec<Endpoint>,
    /// The endpoints that the request has been at, although its token does not permit them.
    pub(super) unpermitted: Vec<Endpoint>,
    /// The rules that the denials on the request's way enforce.
    pub(super) denials: Vec<Rule>,
    /// What happens to the request, for the check that the generator reaches every kind of outcome.
    pub(super) outcome: &'static str,
}

#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) party: Party,
    pub(super) endpoint: Endpoint,
    /// Whether the node may have denied the attempt before this step.
    pub(super) is_optional: bool,
    pub(super) fields: Vec<Expected<'a>>,
}

/// One author's value for a field.
#[derive(Debug, Clone)]
pub(super) struct Expected<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
    pub(super) is_trailer: bool,
    pub(super) presence: Presence,
}

/// Whether a value arrives, and the rule that is broken otherwise.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Presence {
    Required(Rule),
    Forbidden(Rule),
    Optional,
}

impl Presence {
    pub(super) fn rule(self) -> Option<Rule> {
        match self {
            Presence::Required(rule) | Presence::Forbidden(rule) => Some(rule),
            Presence::Optional => None,
        }
    }

    /// The first reason to forbid a value is the one that counts.
    fn forbid(&mut self, rule: Rule) {
        if !matches!(self, Presence::Forbidden(_)) {
            *self = Presence::Forbidden(rule);
        }
    }

    fn relax(&mut self) {
        if matches!(self, Presence::Required(_)) {
            *self = Presence::Optional;
        }
    }

    /// Names a more specific rule for a required value.
    fn require_by(&mut self, rule: Rule) {
        if matches!(self, Presence::Required(_)) {
            *self = Presence::Required(rule);
        }
    }
}

impl Prediction<'_> {
    pub(super) fn is_complete(&self) -> bool {
        !self.statuses.is_empty()
    }

    /// Whether the request would show that a node breaks the rule.
    pub(super) fn exercises(&self, rule: Rule) -> bool {
        let certain = self.steps.iter().filter(|step| !step.is_optional);
        let mut fields = certain.flat_map(|step| &step.fields).chain(&self.later_hooks);
        self.is_complete() && self.denials.contains(&rule)
            || fields.any(|field| field.presence.rule() == Some(rule))
    }
}
