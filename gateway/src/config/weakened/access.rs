//! Comparison of `access` rules.

use piko_wire::DestinationList;
use wildmatch::WildMatch;

use super::report::{NOT_ENFORCED, REMOVED, Report};
use crate::config::{AccessConfig, AuthMethodConfig, ClaimValue, ClaimsConfig};
use piko_policy::Networks;

/// `had_tokens` is whether `proxy.auth` or a tenant's key applied to endpoints without `any_of`.
pub(super) fn compare(
    before: Option<&AccessConfig>,
    after: Option<&AccessConfig>,
    had_tokens: bool,
    report: &mut Report<'_>,
) {
    let none = AccessConfig::default();
    let before = before.filter(|access| access.enforce).unwrap_or(&none);
    let after = match after {
        None => return report.add_if(*before != none, "access", REMOVED),
        Some(after) if !after.enforce => return report.add_if(*before != none, "access", NOT_ENFORCED),
        Some(after) => after,
    };
    match (&before.allow_ips, &after.allow_ips) {
        (Some(_), None) => report.add("access.allow_ips", REMOVED),
        (Some(old), Some(new)) => {
            report.add_if(!includes(old, new), "access.allow_ips", "allows more addresses")
        }
        (None, _) => {}
    }
    report.add_if(!includes(&after.deny_ips, &before.deny_ips), "access.deny_ips", "denies fewer addresses");
    match (&before.allow_destinations, &after.allow_destinations) {
        (Some(_), None) => report.add("access.allow_destinations", REMOVED),
        (Some(old), Some(new)) => {
            let lists = DestinationList::parse(old).ok().zip(DestinationList::parse(new).ok());
            let is_wider = lists.is_none_or(|(old, new)| !old.includes(&new));
            report.add_if(is_wider, "access.allow_destinations", "allows more destinations");
        }
        (None, _) => {}
    }
    match (&before.any_of, &after.any_of) {
        (Some(_), None) => report.add("access.any_of", REMOVED),
        (None, Some(_)) => report.add_if(had_tokens, "access.any_of", "is new, and replaces proxy.auth"),
        (Some(old), Some(new)) => {
            let old_ips: Vec<_> = old.iter().flat_map(|method| method.ips.clone()).flatten().collect();
            for (i, method) in new.iter().enumerate() {
                let is_covered = match &method.ips {
                    Some(ips) => includes(&old_ips, ips),
                    None => old.iter().any(|old| admits_all_of(old, method)),
                };
                report.add_if(
                    !is_covered,
                    &format!("access.any_of[{i}]"),
                    "admits clients that no method did",
                );
            }
        }
        (None, None) => {}
    }
}

/// Whether every address of `inner` is in `outer`.
pub(super) fn includes(outer: &[String], inner: &[String]) -> bool {
    outer == inner || Networks::parse(&[outer, inner].concat()) == Networks::parse(outer)
}

/// Whether one of the globs in `outer` matches all that `inner` does.
pub(crate) fn covers(outer: &[String], inner: &str) -> bool {
    // `?` would match the character `*`, which stands for any text.
    let is_comparable = |glob: &str| !(glob.contains('?') && inner.contains('*'));
    outer.iter().any(|glob| glob == inner || is_comparable(glob) && WildMatch::new(glob).matches(inner))
}

fn admits_all_of(old: &AuthMethodConfig, new: &AuthMethodConfig) -> bool {
    fn both<T>(old: &Option<T>, new: &Option<T>, test: impl Fn(&T, &T) -> bool) -> bool {
        old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| test(old, new))
    }
    old == new
        || both(&old.token, &new.token, |old, new| implies(&new.claims, &old.claims))
        || both(&old.login, &new.login, |old, new| old.name == new.name && implies(&new.claims, &old.claims))
        || both(&old.plugin, &new.plugin, |old, new| {
            old.name == new.name && implies(&new.claims, &old.claims)
        })
        || both(&old.basic_auth, &new.basic_auth, |old, new| old.file == new.file)
        || both(&old.client_cert, &new.client_cert, |old, new| {
            let is_narrower = !new.names.is_empty() && new.names.iter().all(|name| covers(&old.names, name));
            old.ca_file == new.ca_file && (old.names.is_empty() || is_narrower)
        })
        || both(&old.forward_auth, &new.forward_auth, |old, new| {
            (&old.url, &old.endpoint, &old.path, &old.host) == (&new.url, &new.endpoint, &new.path, &new.host)
                && (old.tls.insecure_skip_verify || !new.tls.insecure_skip_verify)
        })
}

/// Whether claims that meet `new` also meet `old`.
fn implies(new: &ClaimsConfig, old: &ClaimsConfig) -> bool {
    let text = |value: &ClaimValue| match value {
        ClaimValue::Text(text) => text.clone(),
        ClaimValue::Integer(number) => number.to_string(),
        ClaimValue::Boolean(flag) => flag.to_string(),
    };
    old.iter().all(|(name, accepted)| {
        let accepted: Vec<_> = accepted.iter().map(text).collect();
        let is_accepted = |value: String| accepted.contains(&value) || covers(&accepted, &value);
        new.get(name).is_some_and(|values| values.iter().map(text).all(is_accepted))
    })
}
