//! The comparison of endpoint patterns, and the tenant's part of one.

use piko_units::spellings;
use wildmatch::WildMatch;

use crate::config::weakened;

/// If a pattern names no tenant but has a wildcard, the start of the IDs of the tenants that it also matches.
pub(super) fn tenant_prefix(pattern: &str) -> Option<&str> {
    // A final `?` cannot match the slash, which a name must follow.
    let (prefix, _) = pattern.strip_suffix('?').unwrap_or(pattern).split_once(['*', '?'])?;
    (!pattern.contains('/')).then_some(prefix)
}

/// Whether this spelling of a pattern matches any endpoint of the tenant `id`.
pub(super) fn matches_tenant(pattern: &str, id: &str) -> bool {
    let mut pairs = pattern.chars().take_while(|c| *c != '*').zip(id.chars().chain(['/']));
    pairs.all(|(expected, actual)| expected == '?' || expected == actual)
        && (pattern.contains('*') || pattern.len() > id.len() + 1)
}

pub(super) fn without_tenant(pattern: &str) -> &str {
    pattern.split_once('/').map_or(pattern, |(_, name)| name)
}

/// Whether `outer` matches all that `inner` does, which may be a pattern too.
pub(super) fn covers(outer: &str, inner: &str) -> bool {
    in_any_spelling(outer, inner, |outer, inner| weakened::covers(&[outer.into()], inner))
}

pub(super) fn matches(pattern: &str, name: &str) -> bool {
    in_any_spelling(pattern, name, |pattern, name| WildMatch::new(pattern).matches(name))
}

/// Whether one of two patterns matches the other.
pub(super) fn overlaps(a: &str, b: &str) -> bool {
    matches(a, b) || matches(b, a)
}

fn in_any_spelling(a: &str, b: &str, test: impl Fn(&str, &str) -> bool) -> bool {
    spellings(a).iter().zip(spellings(b)).any(|(a, b)| test(a, &b))
}
