//! The tenant's part of an endpoint pattern.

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
