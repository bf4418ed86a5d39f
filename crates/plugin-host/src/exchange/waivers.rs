//! The waivers for plugins that list `authenticate-replaces-request`, such as `api-key`.
//!
//! Such a plugin is a guard of every endpoint that it matches, except those whose `any_of` offers it as an alternative.
//! Its `on-request` is waived only while the request has not been at an endpoint that it guards.

use super::plugin_set::PluginSet;

/// What one request has established about the plugins that an `any_of` may offer.
#[derive(Clone, Copy, Default)]
pub(super) struct Waivers {
    /// The plugins that every matching endpoint on the way so far offers as an alternative.
    waived: PluginSet,
    /// The plugins that guard an endpoint on the way.
    required: PluginSet,
    /// The plugins that have seen the request without their `on-request`.
    skipped: PluginSet,
    /// The plugins that an `any_of` on the way names, so that the node has removed the client's key.
    named: PluginSet,
    /// The plugins whose `on-authenticate` has allowed the request, and may have removed its credential.
    allowed: PluginSet,
}

impl Waivers {
    /// Records that the request is at an endpoint that offers the plugin as an alternative.
    pub(super) fn waive(&mut self, position: usize) {
        if !self.required.contains(position) {
            self.waived.insert(position);
        }
    }

    /// Records that the request is at an endpoint that the plugin guards. Returns whether its `on-request` has been
    /// skipped before, so that the plugin must run again.
    pub(super) fn require(&mut self, position: usize) -> bool {
        let was_skipped = self.skipped.contains(position);
        self.required.insert(position);
        self.waived.remove(position);
        self.skipped.remove(position);
        was_skipped
    }

    /// Returns whether the plugin's `on-request` is waived, and if so, records that it is skipped.
    pub(super) fn try_skip(&mut self, position: usize) -> bool {
        let is_waived = self.waived.contains(position);
        if is_waived {
            self.skipped.insert(position);
        }
        is_waived
    }

    pub(super) fn record_named(&mut self, position: usize) {
        self.named.insert(position);
    }

    pub(super) fn is_named(self, position: usize) -> bool {
        self.named.contains(position)
    }

    pub(super) fn record_allowed(&mut self, position: usize) {
        self.allowed.insert(position);
    }

    pub(super) fn has_allowed(self, position: usize) -> bool {
        self.allowed.contains(position)
    }
}
