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
use crate::matcher::claims::{ClaimRules, ClaimValue};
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
    /// Names in `proxy.logins`, of which one must have an allowed user.
    logins: Vec<(String, ClaimRules)>,
    /// Clients name an address behind the listener.
    has_destinations: bool,
    tag: HeaderValue,
    digest: Option<[u8; 8]>,
}

/// The result of a listener's policy, not yet applied to the request.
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
    /// Tells the agent why this node cannot enforce it.
    pub fn new(
        policy: &ListenerPolicy,
        id: u64,
        route: &RouteKey,
        set: &PolicySet,
    ) -> Result<ListenerGuard, String> {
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
        match route.protocol {
            Protocol::Tcp if policy.destinations && !set.authenticates(&route.endpoint) => {
                return Err(format!(
                    "anyone could reach the destinations of {}; the node's operator must set proxy.auth, or \
                     access.any_of for the endpoint",
                    route.endpoint
                ));
            }
            Protocol::Http if policy.destinations && !set.domains.port_hosts => {
                return Err(
                    "destinations of an HTTP listener need proxy.port_hosts: true on the nodes".into()
                );
            }
            _ => {}
        }
        let mut guard = ListenerGuard {
            allow_ips: None,
            logins: Vec::new(),
            has_destinations: policy.destinations,
            tag: listener_tag(id),
            digest: None,
        };
        if !policy.allow_ips.is_empty() {
            guard.allow_ips = Some(Networks::parse(&policy.allow_ips)?);
        }
        for login in &policy.logins {
            if !set.logins.as_ref().is_some_and(|logins| logins.contains(&login.name)) {
                return Err(format!(
                    "the node has no login {:?}; its operator defines them in proxy.logins",
                    login.name
                ));
            }
            let emails: Vec<_> = login.allow_emails.iter().cloned().map(ClaimValue::Text).collect();
            let claims = (!emails.is_empty()).then(|| ("email".to_owned(), emails));
            guard.logins.push((login.name.clone(), ClaimRules::new(&claims.into_iter().collect())));
        }
        if guard.allow_ips.is_some() || !guard.logins.is_empty() {
            let logins =
                policy.logins.iter().map(|login| (&login.name, BTreeSet::from_iter(&login.allow_emails)));
            let rules = (guard.allow_ips.as_ref().map(Networks::canonical), BTreeSet::from_iter(logins));
            guard.digest = Sha256::digest(serde_json::json!(rules).to_string()).first_chunk().copied();
        }
        Ok(guard)
    }

    /// Identifies its access rules on every node, whatever their order. `None` if it has none.
    pub fn digest(&self) -> Option<[u8; 8]> {
        self.digest
    }

    /// Whether clients name an address behind the listener.
    pub fn has_destinations(&self) -> bool {
        self.has_destinations
    }

    /// The names of the rules that keep out an anonymous client.
    pub fn guards(&self) -> impl Iterator<Item = &'static str> {
        let ips = self.allow_ips.as_ref().filter(|networks| !networks.is_universal()).map(|_| "ips");
        ips.into_iter().chain(self.logins.first().map(|_| "login"))
    }

    /// Tells the agent which policy a stream has passed, and the destination that its client named.
    ///
    /// # Errors
    /// If there is a destination and the listener has a fixed address, which an earlier agent would dial instead.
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
    /// If the request is denied.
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
