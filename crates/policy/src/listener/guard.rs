//! The policy that an agent has attached to a listener. It can only narrow access.

use std::collections::BTreeSet;

use http::{HeaderMap, HeaderValue};
use piko_tunnel::control::ListenerPolicy;
use piko_wire::headers::{FORWARD, listener_tag};
use piko_wire::{DestinationAddr, Protocol, RouteKey};
use sha2::{Digest as _, Sha256};

use super::as_sent::AsSent;
use crate::admission::state::PolicyState;
use crate::auth::denial::Denial;
use crate::auth::login;
use crate::auth::request::{AuthRequest, Identity, stripped_prefix};
use crate::failure::Failure;
use crate::matcher::claims::{ClaimRules, ClaimValue, ClaimsConfig};
use crate::matcher::networks::Networks;
use crate::request::Stop;
use crate::set::PolicySet;

/// Maximum logins of a listener, each of which a request may have to try.
const MAX_LOGINS: usize = 8;
/// Maximum addresses and email patterns of a listener.
const MAX_ITEMS: usize = 1024;
/// Maximum length of an email pattern (RFC 5321, section 4.5.3.1.3).
const MAX_EMAIL: usize = 256;

/// A compiled [`ListenerPolicy`].
#[derive(Debug)]
pub struct ListenerGuard {
    allow_ips: Option<Networks>,
    /// The names in `proxy.logins` and their rules. One of these logins must have an allowed user.
    logins: Vec<(String, ClaimRules)>,
    /// Whether clients name an address behind the listener.
    has_destinations: bool,
    /// The value that tells the agent which of its listeners' policies a stream has passed.
    tag: HeaderValue,
    digest: Option<[u8; 8]>,
}

/// The result of a listener's policy, not yet applied to the request. An allowed request has an identity only if a
/// login has admitted it.
pub struct ListenerDecision(Result<Option<Identity>, Denial>);

impl ListenerGuard {
    /// The errors that a listener's policy responds with.
    pub const FAILURES: [Failure; 4] = [
        Failure::AccessDenied,
        Failure::Unauthenticated,
        Failure::LoginFailed,
        Failure::IdentityProviderUnavailable,
    ];

    /// Compiles the policy of an agent's listener `id`.
    ///
    /// # Errors
    /// Fails with a message for the agent if this node cannot enforce the policy.
    pub fn new(
        policy: &ListenerPolicy,
        id: u64,
        route: &RouteKey,
        set: &PolicySet,
    ) -> Result<ListenerGuard, String> {
        check_supported(policy)?;
        if policy.destinations {
            check_destinations(route, set)?;
        }
        let allow_ips =
            if policy.allow_ips.is_empty() { None } else { Some(Networks::parse(&policy.allow_ips)?) };
        let logins = compile_logins(policy, set)?;
        let digest = rules_digest(policy, allow_ips.as_ref());
        Ok(ListenerGuard {
            allow_ips,
            logins,
            has_destinations: policy.destinations,
            tag: listener_tag(id),
            digest,
        })
    }

    /// Returns a hash that identifies the access rules on every node, whatever their order. It is `None` without rules.
    pub fn digest(&self) -> Option<[u8; 8]> {
        self.digest
    }

    /// Whether clients name an address behind the listener.
    pub fn has_destinations(&self) -> bool {
        self.has_destinations
    }

    /// The names of the rules that keep out an anonymous client.
    pub fn guards(&self) -> impl Iterator<Item = &'static str> {
        let restricts_ips = self.allow_ips.as_ref().is_some_and(|networks| !networks.is_universal());
        let ips = if restricts_ips { Some("ips") } else { None };
        let login = if self.logins.is_empty() { None } else { Some("login") };
        ips.into_iter().chain(login)
    }

    /// Tells the agent which policy a stream has passed, and the destination that its client named.
    ///
    /// # Errors
    /// Fails if there is a destination and the listener has a fixed address, which an earlier agent would dial instead.
    pub fn address_stream(
        guard: Option<&ListenerGuard>,
        destination: Option<&DestinationAddr>,
        headers: &mut HeaderMap,
    ) -> Result<(), Failure> {
        match destination {
            Some(destination) if guard.is_some_and(ListenerGuard::has_destinations) => {
                destination.write(headers)
            }
            Some(_) => return Err(Failure::DestinationNotAllowed),
            None => {}
        }
        if let Some(guard) = guard {
            headers.insert(FORWARD, guard.tag.clone());
        }
        Ok(())
    }

    /// Decides on a request for `host`.
    pub async fn check(
        &self,
        set: &PolicySet,
        sent: &AsSent,
        host: &str,
        protocol: Protocol,
    ) -> ListenerDecision {
        if let Some(allowed) = &self.allow_ips
            && let Err(denial) = sent.client.check_allow_list(allowed)
        {
            return ListenerDecision(Err(Denial::forbidden(denial.distrust())));
        }
        if self.logins.is_empty() {
            return ListenerDecision(Ok(None));
        }

        let mut denial = Denial::default();
        // A reload may have removed a login, which then admits nobody.
        if let (Some(logins), Some(head), Protocol::Http) = (&set.logins, &sent.head, protocol) {
            let request = AuthRequest {
                method: &head.method,
                uri: &head.uri,
                headers: &head.headers,
                host,
                is_secure: sent.is_secure,
                client: sent.client.ip(),
                certificates: &[],
            };
            for (name, rules) in self.logins.iter().filter(|(name, _)| logins.contains(name)) {
                let result =
                    login::check(logins, name, rules, &request, stripped_prefix(&head.headers)).await;
                if let Some(identity) = denial.add(result) {
                    return ListenerDecision(Ok(Some(identity)));
                }
            }
        }
        ListenerDecision(Err(denial))
    }
}

impl ListenerDecision {
    /// Adds the user to the upstream request's `headers`, and records the decision and any renewed cookies.
    ///
    /// # Errors
    /// Returns the client's response if the request is denied.
    pub fn apply(self, headers: &mut HeaderMap, state: &mut PolicyState) -> Result<(), Stop> {
        match self.0 {
            Ok(None) => Ok(()),
            Ok(Some(identity)) => {
                identity.write("login", headers);
                state.admit(identity);
                Ok(())
            }
            Err(mut denial) => {
                state.deny_by_listener(denial.distrust, std::mem::take(&mut denial.response_headers));
                Err(denial.into_stop())
            }
        }
    }
}

/// Rejects a policy that has a key from a later release, or that exceeds the size limits.
fn check_supported(policy: &ListenerPolicy) -> Result<(), String> {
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
    Ok(())
}

/// Checks that the node's settings let the clients of this route name destinations.
fn check_destinations(route: &RouteKey, set: &PolicySet) -> Result<(), String> {
    match route.protocol {
        Protocol::Tcp if !set.authenticates(&route.endpoint) => Err(format!(
            "anyone could reach the destinations of {}; the node's operator must set proxy.auth, or \
             access.any_of for the endpoint",
            route.endpoint
        )),
        Protocol::Http if !set.domains.port_hosts => {
            Err("destinations of an HTTP listener need proxy.port_hosts: true on the nodes".into())
        }
        Protocol::Tcp | Protocol::Http => Ok(()),
    }
}

/// Turns each login's email patterns into claim rules. Fails if the node has no login of that name.
fn compile_logins(policy: &ListenerPolicy, set: &PolicySet) -> Result<Vec<(String, ClaimRules)>, String> {
    let mut compiled = Vec::new();
    for login in &policy.logins {
        if !set.logins.as_ref().is_some_and(|logins| logins.contains(&login.name)) {
            return Err(format!(
                "the node has no login {:?}; its operator defines them in proxy.logins",
                login.name
            ));
        }
        let mut claims = ClaimsConfig::new();
        if !login.allow_emails.is_empty() {
            claims.insert(
                "email".to_owned(),
                login.allow_emails.iter().cloned().map(ClaimValue::Text).collect(),
            );
        }
        compiled.push((login.name.clone(), ClaimRules::new(&claims)));
    }
    Ok(compiled)
}

/// Computes [`ListenerGuard::digest`] from the rules in a canonical order.
fn rules_digest(policy: &ListenerPolicy, allow_ips: Option<&Networks>) -> Option<[u8; 8]> {
    if allow_ips.is_none() && policy.logins.is_empty() {
        return None;
    }
    let logins = policy.logins.iter().map(|login| (&login.name, BTreeSet::from_iter(&login.allow_emails)));
    let rules = (allow_ips.map(Networks::canonical), BTreeSet::from_iter(logins));
    Sha256::digest(serde_json::json!(rules).to_string()).first_chunk().copied()
}
