//! The endpoints that a request has been at, and the plugins that are therefore foreign to the present one.
//!
//! A plugin belongs to the endpoints that it matches or has chosen. A foreign plugin still runs, since it may guard the
//! request, but what it adds may be a credential for its own endpoint.

use piko_wire::header_log::Foreign;
use smol_str::SmolStr;

use super::plugin_set::PluginSet;
use crate::version::Version;

/// The way of one attempt, and the ends of the earlier ones.
#[derive(Clone, Default)]
pub(super) struct Way {
    /// The plugins that have set the endpoint, each with its choice.
    routers: Vec<(usize, SmolStr)>,
    /// The endpoints on the way that the client's token does not permit.
    not_permitted: Vec<SmolStr>,
    /// The plugins that match an endpoint in `not_permitted`, and no other endpoint on the way.
    pub(super) only_not_permitted: PluginSet,
    /// The plugins that belong to the endpoints that the request has [left](Foreign::Left).
    left: PluginSet,
    tried: Vec<Tried>,
    /// The plugin that has started this attempt.
    pub(super) owner: Option<Owner>,
}

/// An earlier attempt.
#[derive(Clone)]
struct Tried {
    endpoint: SmolStr,
    /// The endpoints that the attempt's routers have chosen. Routes or a later router may have led on from there.
    choices: Vec<SmolStr>,
}

impl Tried {
    fn names(&self) -> impl Iterator<Item = &SmolStr> {
        self.choices.iter().chain([&self.endpoint])
    }
}

/// The plugin that a checkpoint is for, by its position.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// A plugin that may retry. It runs again, and edits the request for the new attempt.
    Retrier(usize),
    /// A plugin that has named fallbacks beside its own choice.
    Fallbacks(usize),
}

impl Way {
    pub(super) fn record_choice(&mut self, plugin: usize, endpoint: &SmolStr) {
        self.routers.push((plugin, endpoint.clone()));
    }

    /// Records whether the request is permitted at an endpoint that it has reached.
    pub(super) fn record_permission(&mut self, endpoint: &SmolStr, is_permitted: bool) {
        self.not_permitted.retain(|known| known != endpoint);
        if !is_permitted {
            self.not_permitted.push(endpoint.clone());
        }
    }

    /// Records that the plugin at this position has matched the way so far, which the request [leaves](Foreign::Left)
    /// for `target`.
    pub(super) fn record_departure(&mut self, position: usize, plugin: &Version, target: &str) {
        let belongs_to_target = match self.choices(position).last() {
            Some(choice) => choice == target,
            None => plugin.matches(Some(target)),
        };
        if !belongs_to_target {
            self.left.insert(position);
        }
    }

    /// Returns the way of an attempt that restarts from this checkpoint, after the attempt `abandoned` has gone to
    /// `endpoint`.
    pub(super) fn fork(&self, owner: Owner, abandoned: &Way, endpoint: &str) -> Way {
        let choices = abandoned.routers.iter().map(|(_, choice)| choice.clone()).collect();
        let mut tried = abandoned.tried.clone();
        tried.push(Tried { endpoint: endpoint.into(), choices });
        Way { tried, owner: Some(owner), ..self.clone() }
    }

    pub(super) fn follows_attempt(&self) -> bool {
        !self.tried.is_empty()
    }

    pub(super) fn has_tried(&self, endpoint: &str) -> bool {
        self.tried.iter().flat_map(Tried::names).any(|tried| tried == endpoint)
    }

    /// Whether any plugin can be foreign.
    pub(super) fn may_have_foreign(&self) -> bool {
        self.follows_attempt() || !self.not_permitted.is_empty() || !self.left.is_empty()
    }

    /// Returns the reason why the plugin at this position is foreign to `endpoint`, if it is.
    pub(super) fn foreign(&self, position: usize, plugin: &Version, endpoint: &str) -> Option<Foreign> {
        if self.choices(position).any(|choice| choice == endpoint) {
            None
        } else if self.belongs_to_not_permitted(position, plugin, endpoint) {
            Some(Foreign::NotPermitted)
        } else if self.belongs_to_tried(position, plugin, endpoint) {
            Some(Foreign::Tried)
        } else if self.belongs_to_left(position, plugin, endpoint) {
            Some(Foreign::Left)
        } else {
            None
        }
    }

    /// Returns the endpoints that the plugin at this position has set, in order.
    fn choices(&self, plugin: usize) -> impl Iterator<Item = &SmolStr> {
        self.routers.iter().filter(move |(router, _)| *router == plugin).map(|(_, choice)| choice)
    }

    fn belongs_to_not_permitted(&self, position: usize, plugin: &Version, endpoint: &str) -> bool {
        match self.choices(position).last() {
            Some(choice) => self.not_permitted.contains(choice),
            None => self.only_not_permitted.contains(position) && !plugin.matches(Some(endpoint)),
        }
    }

    fn belongs_to_left(&self, position: usize, plugin: &Version, endpoint: &str) -> bool {
        let is_router = self.choices(position).next().is_some();
        self.left.contains(position) && (is_router || !plugin.matches(Some(endpoint)))
    }

    fn belongs_to_tried(&self, position: usize, plugin: &Version, endpoint: &str) -> bool {
        // The choice of the plugin that retries is for this attempt, wherever routes lead on from there.
        if self.owner == Some(Owner::Retrier(position)) && self.choices(position).next().is_some() {
            return false;
        }
        let matches_present = plugin.matches(Some(endpoint));
        let has_chosen_present = self.owner == Some(Owner::Fallbacks(position));
        let others = self.tried.iter().filter(|tried| tried.endpoint != endpoint);
        others.flat_map(Tried::names).any(|tried| {
            let has_chosen_tried = self.choices(position).any(|choice| choice == tried);
            (plugin.matches(Some(tried)) && !matches_present) || (has_chosen_tried && !has_chosen_present)
        })
    }
}
