//! The endpoint names and patterns that a configuration has settings for.
//!
//! A host under `proxy.domains` selects an endpoint, whose entries and plugins guard that host. An agent may claim the
//! host for another endpoint only if all of those entries and plugins apply to that endpoint too.

use std::fmt;

use piko_policy::PatternMap;
use piko_units::fold_name;

/// The patterns of one source, each mapped to an index that identifies it.
pub(crate) struct EndpointPatterns(PatternMap<usize>);

impl EndpointPatterns {
    pub(crate) fn new<'p>(patterns: impl Iterator<Item = &'p str>) -> EndpointPatterns {
        let folded = Vec::from_iter(patterns.map(fold_name));
        let numbered = folded.iter().enumerate().map(|(number, pattern)| (&**pattern, number));
        EndpointPatterns(PatternMap::new(numbered))
    }

    /// Whether a pattern matches `name` but not `other`. Both must be in lowercase.
    pub(crate) fn singles_out(&self, name: &str, other: &str) -> bool {
        let of_other = self.0.matching(other);
        self.0.matching(name).iter().any(|number| !of_other.contains(number))
    }
}

impl fmt::Debug for EndpointPatterns {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("EndpointPatterns").finish_non_exhaustive()
    }
}
