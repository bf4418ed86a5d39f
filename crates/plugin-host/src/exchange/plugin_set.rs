//! A set of the plugins in a chain.

/// A set of plugins, by their positions in the chain. It has one bit for each of `MAX_PLUGINS`.
#[derive(Clone, Copy, Default)]
pub(super) struct PluginSet(u64);

impl PluginSet {
    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn contains(self, position: usize) -> bool {
        self.0 & (1 << position) != 0
    }

    /// Returns the position of the member that comes first in the chain.
    pub(super) fn first(self) -> Option<usize> {
        if self.is_empty() { None } else { Some(self.0.trailing_zeros() as usize) }
    }

    pub(super) fn insert(&mut self, position: usize) {
        self.0 |= 1 << position;
    }

    pub(super) fn remove(&mut self, position: usize) {
        self.0 &= !(1 << position);
    }

    pub(super) fn union(self, other: PluginSet) -> PluginSet {
        PluginSet(self.0 | other.0)
    }

    pub(super) fn intersection(self, other: PluginSet) -> PluginSet {
        PluginSet(self.0 & other.0)
    }

    pub(super) fn difference(self, other: PluginSet) -> PluginSet {
        PluginSet(self.0 & !other.0)
    }

    pub(super) fn complement(self) -> PluginSet {
        PluginSet(!self.0)
    }
}
