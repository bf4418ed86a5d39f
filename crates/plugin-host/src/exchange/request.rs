//! The request hooks as a node drives them, between the runs of its policies.

use piko_wire::header_log::{Author, HeaderLog};
use smol_str::SmolStr;

use super::body::ReadBody;
use super::pass::{self, Outcome, Until};
use super::state::Exchange;
use super::target::ForeignSecret;
use crate::contract::head::RequestHead;

/// The plugins of one attempt, with the log that their header edits go to.
pub struct RequestHooks<'a> {
    exchange: &'a mut Exchange,
    edits: &'a mut HeaderLog,
}

impl<'a> RequestHooks<'a> {
    /// Pairs an exchange with its header log. Both must belong to the same attempt.
    pub fn new(exchange: &'a mut Exchange, edits: &'a mut HeaderLog) -> RequestHooks<'a> {
        RequestHooks { exchange, edits }
    }

    /// Adds an endpoint to the way like [`Exchange::enter`], and records whether it permits the request. Its plugins
    /// run even if it does not, so that a router can choose an endpoint that does.
    pub fn enter(&mut self, endpoint: Option<&SmolStr>, via: &[SmolStr], is_permitted: bool) {
        let exchange = &mut *self.exchange;
        let matched_before = exchange.matched;
        exchange.enter(endpoint, via);
        let Some(name) = endpoint else { return };
        if is_permitted && !exchange.way.may_have_foreign() {
            return;
        }

        exchange.way.record_permission(name, is_permitted);
        let newly_matched = exchange.matched.difference(matched_before);
        for (position, plugin) in exchange.chain.plugins.iter().enumerate() {
            // Routes forward only what their endpoint permits.
            let matches_permitted = via.iter().any(|via| plugin.matches(Some(via)))
                || (is_permitted && plugin.matches(Some(name)));
            if matches_permitted {
                exchange.way.only_not_permitted.remove(position);
            } else if newly_matched.contains(position) {
                exchange.way.only_not_permitted.insert(position);
            }
        }
    }

    /// Decides which plugins need not run their `on-request`, after [`RequestHooks::enter`] with the same endpoints.
    /// `is_alternative` takes the names of a plugin and an endpoint, and tells whether that endpoint's `any_of` offers
    /// the plugin in place of requiring it. Without this call, every `on-request` runs.
    pub fn waive(
        &mut self,
        endpoint: Option<&SmolStr>,
        via: &[SmolStr],
        is_alternative: impl Fn(&str, &str) -> bool,
    ) {
        let exchange = &mut *self.exchange;
        if !exchange.chain.has_waivers {
            return;
        }
        for (position, plugin) in exchange.chain.plugins.iter().enumerate() {
            if !plugin.hooks.authenticate_replaces_request() {
                continue;
            }
            let way = via.iter().map(Some).chain([endpoint]).map(|name| name.map(SmolStr::as_str));
            for name in way.filter(|name| plugin.matches(*name)) {
                if name.is_some_and(|name| is_alternative(&plugin.config.name, name)) {
                    exchange.waivers.waive(position);
                    continue;
                }
                let must_run_again = exchange.waivers.require(position);
                if must_run_again {
                    exchange.visited.remove(position);
                }
            }

            // Skipping the plugin here, if it is the only one, saves the copy of the request that a pass through the
            // hooks starts with.
            let is_pending = !exchange.visited.contains(position);
            if is_pending && !plugin.hooks.has_further_use_in_request() && exchange.waivers.try_skip(position)
            {
                exchange.visited.insert(position);
            }
        }
    }

    /// Records that the credentials for the endpoints on the way so far must not reach `target`, which comes next.
    pub fn leave_credentials_behind(&mut self, target: &str) {
        let exchange = &mut *self.exchange;
        for (position, plugin) in exchange.chain.plugins.iter().enumerate() {
            if exchange.matched.contains(position) {
                exchange.way.record_departure(position, plugin, target);
            }
        }
    }

    /// Whether [`RequestHooks::withhold`] has anything to decide.
    pub fn may_withhold(&self) -> bool {
        self.exchange.way.may_have_foreign()
    }

    /// Withholds from `endpoint` what plugins add for other endpoints: those that were tried or left, and those that
    /// the token does not permit. Returns the new target, if that changes.
    ///
    /// # Errors
    /// If a secret for another endpoint is in the path or the body. The request must not be sent then.
    pub fn withhold(&mut self, endpoint: &str, target: &str) -> Result<Option<String>, ForeignSecret> {
        let exchange = &mut *self.exchange;
        let mut foreign = Vec::new();
        for (position, plugin) in exchange.chain.plugins.iter().enumerate() {
            let reason = exchange.way.foreign(position, plugin, endpoint);
            self.edits.set_foreign(Author::Plugin(position), reason);
            foreign.push(reason);
        }
        exchange.additions.withhold(&foreign, target)
    }

    /// Runs the next plugins, and stops wherever the node has work to do: after a change that its policies must check,
    /// and before a plugin that needs a checkpoint. `head` has the client's own headers.
    pub fn run(self, head: RequestHead, body: &'a mut impl ReadBody) -> impl Future<Output = Outcome> {
        pass::run(self.exchange, self.edits, head, body, Until::NodeHasWork)
    }
}
