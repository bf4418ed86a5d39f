//! Comparison of the entries of `proxy.endpoints`.

use super::report::{NOT_ENFORCED, REMOVED, Report, WeakenedGuard};
use super::{access, routes};
use crate::config::{EndpointConfig, EndpointProtocol, ProxyConfig, RateLimitConfig, RateLimitKey};
use piko_policy::PatternMap;

pub(super) fn compare_all(before: &ProxyConfig, after: &ProxyConfig, found: &mut Vec<WeakenedGuard>) {
    let none = EndpointConfig::default();
    let had_tokens = before.requires_tokens();
    let guarded = before.endpoints.iter().filter(|(_, entry)| entry.internal || entry.access.is_some());
    let guarded = PatternMap::new(guarded.map(|(pattern, entry)| (pattern.as_str(), entry)));
    let added = after.endpoints.keys().filter(|pattern| !before.endpoints.contains_key(*pattern));
    for pattern in before.endpoints.keys().chain(added) {
        let [old, new] = [before, after].map(|proxy| proxy.endpoints.get(pattern).unwrap_or(&none));
        if old != new {
            let mut report = Report::new(found, format!("proxy.endpoints.{pattern}"));
            report.endpoint = Some(pattern);
            access::compare(old.access.as_ref(), new.access.as_ref(), had_tokens, &mut report);
            routes::compare(pattern, &old.routes, &new.routes, &guarded, &mut report);
            compare(old, new, had_tokens, &mut report);
        }
    }
}

fn compare(old: &EndpointConfig, new: &EndpointConfig, had_tokens: bool, report: &mut Report<'_>) {
    report.add_if(old.internal && !new.internal, "internal", "was removed, so clients reach the endpoint");
    if let Some(change) = rate_limit(old.rate_limit.as_ref(), new.rate_limit.as_ref()) {
        report.add("rate_limit", change);
    }
    for (name, old, new) in
        [("max_body", old.max_body, new.max_body), ("bandwidth", old.bandwidth, new.bandwidth)]
    {
        match (old, new) {
            (Some(_), None) => report.add(name, REMOVED),
            (Some(old), Some(new)) if new > old => {
                report.add(name, format!("was raised from {old} to {new}"))
            }
            _ => {}
        }
    }
    if let (Some(old), Some(new)) = (&old.cors, &new.cors) {
        let has_more = new.origins.iter().any(|origin| !access::covers(&old.origins, origin));
        report.add_if(has_more, "cors.origins", "allows more origins");
        report.add_if(new.credentials && !old.credentials, "cors.credentials", "was enabled");
    }
    let is_wider =
        old.protocol == Some(EndpointProtocol::Http) || new.protocol == Some(EndpointProtocol::Any);
    report.add_if(
        is_wider && old.protocol != new.protocol,
        "protocol",
        "may let TCP clients bypass the rules for HTTP",
    );
    for (name, is_new) in
        [("port", old.port.is_none() && new.port.is_some()), ("tls", old.tls.is_none() && new.tls.is_some())]
    {
        report.add_if(had_tokens && is_new, name, "is new, and its clients need no token");
    }
}

fn rate_limit(old: Option<&RateLimitConfig>, new: Option<&RateLimitConfig>) -> Option<&'static str> {
    let old = old.filter(|limit| limit.enforce)?;
    let Some(new) = new else { return Some(REMOVED) };
    let scaled = |limit: &RateLimitConfig, other: &RateLimitConfig| {
        u128::from(limit.requests) * other.per.get().as_nanos()
    };
    let burst = |limit: &RateLimitConfig| limit.burst.unwrap_or(limit.requests);
    if !new.enforce {
        Some(NOT_ENFORCED)
    } else if scaled(new, old) > scaled(old, new) || burst(new) > burst(old) {
        Some("allows more requests")
    } else {
        (new.by != old.by && new.by != RateLimitKey::Endpoint).then_some("counts by another key")
    }
}
