//! The policy that an agent has attached to a listener. It can only narrow access.

use piko_login::Logins;
use piko_tunnel::control::ListenerPolicy;

use crate::matcher::claims::ClaimRules;
use crate::matcher::claims::ClaimValue;
use crate::matcher::networks::Networks;

/// Maximum logins of a listener, each of which a request may have to try.
const MAX_LOGINS: usize = 8;
/// Maximum addresses and email patterns of a listener.
const MAX_ITEMS: usize = 1024;
/// Maximum length of an email pattern (RFC 5321, section 4.5.3.1.3).
const MAX_EMAIL: usize = 256;

#[derive(Debug)]
pub(crate) struct ListenerGuard {
    pub(crate) allow_ips: Option<Networks>,
    /// Names in `proxy.logins`, of which one must have an allowed user.
    pub(crate) logins: Vec<(String, ClaimRules)>,
}

impl ListenerGuard {
    /// The error tells the agent why this node cannot enforce the policy.
    pub(crate) fn new(policy: &ListenerPolicy, logins: Option<&Logins>) -> Result<ListenerGuard, String> {
        if let Some(key) = policy.unknown.keys().next() {
            return Err(format!("this node does not support the policy key {key:.64?}; upgrade it"));
        }
        let emails = || policy.logins.iter().flat_map(|login| &login.allow_emails);
        if policy.logins.len() > MAX_LOGINS
            || policy.allow_ips.len() + emails().count() > MAX_ITEMS
            || emails().any(|email| email.len() > MAX_EMAIL)
        {
            return Err(format!(
                "a listener has at most {MAX_LOGINS} logins, and {MAX_ITEMS} addresses and emails"
            ));
        }
        let mut guard = ListenerGuard { allow_ips: None, logins: Vec::new() };
        if !policy.allow_ips.is_empty() {
            guard.allow_ips = Some(Networks::parse(&policy.allow_ips)?);
        }
        for login in &policy.logins {
            if !logins.is_some_and(|logins| logins.contains(&login.name)) {
                return Err(format!(
                    "the node has no login {:?}; its operator defines them in proxy.logins",
                    login.name
                ));
            }
            let emails: Vec<_> = login.allow_emails.iter().cloned().map(ClaimValue::Text).collect();
            let claims = (!emails.is_empty()).then(|| ("email".to_owned(), emails));
            guard.logins.push((login.name.clone(), ClaimRules::new(&claims.into_iter().collect())));
        }
        Ok(guard)
    }
}
