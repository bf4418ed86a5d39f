//! Lookup of values by endpoint name or pattern, in a time that does not depend on their number.

use std::collections::BTreeSet;

use hashbrown::HashMap;
use wildmatch::WildMatch;

const WILDCARDS: [char; 2] = ['*', '?'];

/// Values by pattern, in which `*` matches any text and `?` one character.
pub struct PatternMap<T> {
    exact: HashMap<String, T>,
    /// The patterns with wildcards, from least to most specific.
    globs: Vec<(WildMatch, T)>,
    /// Each glob is filed under the longer of its literal prefix and suffix.
    prefixes: Index,
    suffixes: Index,
}

/// The positions of globs by a literal prefix or suffix, and the lengths that those literals have.
#[derive(Default)]
struct Index {
    globs: HashMap<String, Vec<usize>>,
    lengths: BTreeSet<usize>,
}

impl<T> PatternMap<T> {
    /// Indexes the values by their patterns.
    pub fn new<'p>(entries: impl Iterator<Item = (&'p str, T)>) -> PatternMap<T> {
        let (mut globs, exact): (Vec<_>, Vec<_>) =
            entries.partition(|(pattern, _)| pattern.contains(WILDCARDS));
        // The pattern with more literal characters is the more specific.
        globs.sort_by_cached_key(|(pattern, _)| (pattern.replace(WILDCARDS, "").len(), *pattern));
        let mut prefixes = Index::default();
        let mut suffixes = Index::default();
        for (at, (pattern, _)) in globs.iter().enumerate() {
            let prefix = pattern.split(WILDCARDS).next().unwrap_or_default();
            let suffix = pattern.rsplit(WILDCARDS).next().unwrap_or_default();
            let (index, literal) =
                if prefix.len() >= suffix.len() { (&mut prefixes, prefix) } else { (&mut suffixes, suffix) };
            index.globs.entry_ref(literal).or_default().push(at);
            index.lengths.insert(literal.len());
        }
        PatternMap {
            exact: exact.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            globs: globs.into_iter().map(|(pattern, value)| (WildMatch::new(pattern), value)).collect(),
            prefixes,
            suffixes,
        }
    }

    /// Whether there is no pattern.
    pub fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.globs.is_empty()
    }

    /// The values of all matching patterns, from least to most specific.
    pub fn matching(&self, name: &str) -> Vec<&T> {
        let prefixed = self.prefixes.lookup(name.len(), |length| name.get(..length));
        let suffixed = self.suffixes.lookup(name.len(), |length| name.get(name.len() - length..));
        let mut found: Vec<_> =
            prefixed.chain(suffixed).filter(|at| self.globs[*at].0.matches(name)).collect();
        found.sort_unstable();
        found.into_iter().map(|at| &self.globs[at].1).chain(self.exact.get(name)).collect()
    }
}

impl Index {
    /// Returns the globs that are filed under a part of a name. `part` cuts out the part of each length up to `max`.
    fn lookup<'a>(
        &'a self,
        max: usize,
        part: impl Fn(usize) -> Option<&'a str>,
    ) -> impl Iterator<Item = usize> {
        self.lengths.range(..=max).filter_map(move |length| self.globs.get(part(*length)?)).flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_matches_in_order_of_specificity() {
        let patterns =
            ["acme/shop", "*", "acme/*", "*shop", "a*e/s?op", "*/*", "other/*", "*.s3", "acme/shop2"];
        let map = PatternMap::new(patterns.into_iter().map(|pattern| (pattern, pattern)));
        let matching = |name| map.matching(name).into_iter().copied().collect::<Vec<_>>();
        assert_eq!(matching("acme/shop"), ["*", "*/*", "*shop", "acme/*", "a*e/s?op", "acme/shop"]);
        assert_eq!(matching("a.s3"), ["*", "*.s3"]);
    }
}
