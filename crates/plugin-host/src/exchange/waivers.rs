//! The plugins that list `authenticate-replaces-request`, such as `api-key`.
//!
//! Such a plugin is a guard of every endpoint that it matches, except those whose `any_of` offers it as an alternative. Its
//! `on-request` is waived only while the request has been at no other.

/// Bit sets of plugins, by their positions in the chain.
#[derive(Clone, Copy, Default)]
pub(super) struct Waivers {
    /// Every matching endpoint on the way so far offers them as an alternative.
    waived: u64,
    /// Some matching endpoint does not.
    required: u64,
    /// They have seen the request without their `on-request`.
    skipped: u64,
    /// Some `any_of` on the way names them, so the node has removed the client's key.
    named: u64,
    /// Their `on-authenticate` has allowed the request, and may have removed its credential.
    allowed: u64,
}

impl Waivers {
    /// Records that the request is at an endpoint that offers the plugin as an alternative.
    pub(super) fn waive(&mut self, at: usize) {
        if self.required & (1 << at) == 0 {
            self.waived |= 1 << at;
        }
    }

    /// Records that the request is at an endpoint that the plugin guards. Returns whether its `on-request` has been
    /// skipped before, so that the plugin must run again.
    pub(super) fn require(&mut self, at: usize) -> bool {
        let was_skipped = self.skipped & (1 << at) != 0;
        self.required |= 1 << at;
        self.waived &= !(1 << at);
        self.skipped &= !(1 << at);
        was_skipped
    }

    /// Returns whether the plugin's `on-request` is waived, and if so, records that it is skipped.
    pub(super) fn try_skip(&mut self, at: usize) -> bool {
        let is_waived = self.waived & (1 << at) != 0;
        if is_waived {
            self.skipped |= 1 << at;
        }
        is_waived
    }

    pub(super) fn record_named(&mut self, at: usize) {
        self.named |= 1 << at;
    }

    pub(super) fn is_named(self, at: usize) -> bool {
        self.named & (1 << at) != 0
    }

    pub(super) fn record_allowed(&mut self, at: usize) {
        self.allowed |= 1 << at;
    }

    pub(super) fn has_allowed(self, at: usize) -> bool {
        self.allowed & (1 << at) != 0
    }
}
