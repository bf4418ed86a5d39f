//! The compiled policies of one configuration.

use std::sync::Arc;

use piko_login::Logins;
use piko_store::StoreHandle;
use piko_telemetry::metrics::counters;
use piko_units::Invalid;
use piko_wire::EndpointKey;
use prometheus::{IntCounterVec, Registry};
use serde::Serialize;
use smol_str::ToSmolStr as _;

use super::auth::method::Loaded;
use super::entry::Entry;
use crate::config::{ProxyConfig, TrustedProxies};
use crate::downstream::head::host::Domains;
use crate::matcher::pattern::PatternMap;
use crate::replicated::reservations::ReservationTable;
use crate::route::Destination;

pub(crate) struct PolicySet {
    entries: PatternMap<Arc<Entry>>,
    /// `None` if `proxy.logins` is empty.
    pub(crate) logins: Option<Logins>,
    pub(crate) trusted_proxies: TrustedProxies,
    /// TLS handshakes must ask for a client certificate.
    pub(crate) wants_client_certs: bool,
    pub(crate) decisions: IntCounterVec,
}

/// The parts of a node that outlive its policies.
pub(crate) struct PolicyLoader {
    /// Seals login sessions.
    session_key: [u8; 32],
    store: Arc<StoreHandle>,
    decisions: IntCounterVec,
}

/// The rules of one entry, for display.
#[derive(Debug, Serialize)]
pub(crate) struct PolicySummary {
    pattern: String,
    rules: Vec<RuleSummary>,
}

#[derive(Debug, Serialize)]
struct RuleSummary {
    rule: String,
    summary: String,
}

impl PolicyLoader {
    pub(crate) fn new(session_key: [u8; 32], store: Arc<StoreHandle>, registry: &Registry) -> PolicyLoader {
        let decisions = counters(
            registry,
            "piko_policy_decisions_total",
            "Decisions of policy rules by result: allowed, denied, not_enforced",
            &["rule", "result"],
        );
        PolicyLoader { session_key, store, decisions }
    }

    /// A loader for checks outside a node.
    pub(crate) fn detached() -> PolicyLoader {
        let registry = Registry::new();
        PolicyLoader::new(rand::random(), Arc::new(StoreHandle::new(&registry)), &registry)
    }

    /// Compiles a validated configuration and reads its files.
    pub(crate) fn load(
        &self,
        config: &ProxyConfig,
        previous: Option<&PolicySet>,
    ) -> Result<PolicySet, Invalid> {
        let mut loaded = Loaded::default();
        let mut set = self.compile(config, Some(&mut loaded))?;
        set.wants_client_certs = loaded.has_client_certs();
        if !config.logins.is_empty() {
            let logins =
                Logins::new(&config.logins, self.session_key, previous.and_then(|set| set.logins.as_ref()));
            // Not the hosts that agents claim: their DNS records could lead a handover elsewhere.
            let (domains, hosts) = (Domains::of(config), ReservationTable::configured(config));
            let logins = logins.map_err(|message| Invalid::new("proxy.logins", message))?;
            // Without domains, any host would pass. Logins with a `callback` need them.
            set.logins = Some(match config.domains.is_empty() {
                true => logins,
                false => logins
                    .with_hosts(Arc::new(move |host| domains.serves(host) || hosts.host(host).is_some())),
            });
        }
        Ok(set)
    }

    /// Without `loaded`, no file is opened, and the result is only good for simulations.
    pub(super) fn compile(
        &self,
        config: &ProxyConfig,
        mut loaded: Option<&mut Loaded>,
    ) -> Result<PolicySet, Invalid> {
        let mut entries = Vec::new();
        for (pattern, endpoint) in config.endpoints.iter().filter(|(_, endpoint)| endpoint.has_rules()) {
            entries.push((
                pattern.as_str(),
                Arc::new(Entry::new(pattern, endpoint, &self.store, loaded.as_deref_mut())?),
            ));
        }
        Ok(PolicySet {
            entries: PatternMap::new(entries.into_iter()),
            logins: None,
            trusted_proxies: TrustedProxies::parse(&config.trusted_proxies)?,
            wants_client_certs: false,
            decisions: self.decisions.clone(),
        })
    }
}

impl PolicySet {
    /// Whether requests can skip policies altogether.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.logins.is_none()
    }

    /// The entries for a destination, from least to most specific.
    pub(crate) fn matching(&self, destination: &Destination) -> Vec<&Arc<Entry>> {
        let name = destination.endpoint.to_smolstr();
        let mut entries = self.entries.matching(&name);
        // A wildcard listener's service dispatches on the host, which is case-insensitive.
        if name.bytes().any(|byte| byte.is_ascii_uppercase())
            && destination.listener() != destination.endpoint
        {
            let (tenant, endpoint) = name.split_at(name.len() - destination.endpoint.endpoint.as_str().len());
            let mut more = self.entries.matching(&format!("{tenant}{}", endpoint.to_ascii_lowercase()));
            more.retain(|entry| !entries.iter().any(|known| Arc::ptr_eq(known, entry)));
            entries.extend(more);
        }
        entries
    }

    pub(crate) fn summary(&self, endpoint: &EndpointKey) -> Vec<PolicySummary> {
        let summarize = |entry: &Arc<Entry>| {
            let rules = entry
                .rules()
                .map(|rule| RuleSummary { rule: rule.name.to_string(), summary: rule.summary.clone() });
            PolicySummary { pattern: entry.pattern.clone(), rules: rules.collect() }
        };
        self.entries.matching(&endpoint.to_smolstr()).into_iter().map(summarize).collect()
    }
}
