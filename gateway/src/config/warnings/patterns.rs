//! The tenant's part of an endpoint pattern.

/// If a pattern names no tenant but has a wildcard, the start of the IDs of the tenants that it also matches.
pub(super) fn tenant_prefix(pattern: &str) -> Option<&str> {
    pattern.split_once('*').filter(|_| !pattern.contains('/')).map(|(prefix, _)| prefix)
}

pub(super) fn without_tenant(pattern: &str) -> &str {
    pattern.split_once('/').map_or(pattern, |(_, name)| name)
}
