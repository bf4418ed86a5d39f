//! The compiled configuration: one immutable value that every port reads, and that a reload replaces in one atomic
//! swap. A request keeps the snapshot that it started with.

use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_auth::{AdminScope, Claims, FormerKeys, Guard, KeyScope, NotAdmin};
use piko_policy::{Domains, PolicySet, Settings};

use crate::config::{Addresses, Config, ListenerTrustWarning, ProxyConfig, TrustedProxies};
use crate::downstream::pages::Pages;
use crate::dynamic::Overlay;
use crate::plugins::LiveChain;
use crate::replicated::reservations::ReservationTable;
use crate::route::limiter::Limiter;
use crate::runtime::recheck::{Holder, Rechecks};
use crate::tenants::Tenants;

/// A node's current snapshot.
pub(crate) type Current = Arc<ArcSwap<Snapshot>>;

/// The configuration file and the dynamic document, compiled into what requests need.
#[derive(Clone)]
pub(crate) struct Snapshot {
    /// The most recently loaded [`Overlay::config`]. Its keys that need a restart may differ from those in effect.
    pub(crate) config: Arc<Config>,
    pub(crate) overlay: Arc<Overlay>,
    pub(crate) guards: Guards,
    pub(crate) policies: Arc<PolicySet>,
    pub(crate) plugins: LiveChain,
    /// The custom domains and public ports, which agents can add to.
    pub(crate) reservations: Arc<ArcSwap<ReservationTable>>,
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) pages: Arc<Pages>,
    pub(crate) trusted_proxies: TrustedProxies,
    /// The public addresses of listeners, for agents to display.
    pub(crate) addresses: Arc<Addresses>,
    /// The warning that is logged when a listener's IP list depends on a `proxy.trusted_proxies` that is too wide.
    pub(crate) trust_warning: Arc<ListenerTrustWarning>,
}

/// The authentication guard of each port.
#[derive(Clone)]
pub(crate) struct Guards {
    pub(crate) clients: Arc<Guard>,
    pub(crate) agents: Arc<Guard>,
    pub(crate) operators: Arc<Guard>,
    /// The tenants and their versions. They depend on the previous snapshot, so they are set when this one takes
    /// effect.
    pub(crate) tenants: Arc<Tenants>,
    /// The keys that the admin port has shared with another port. They carry over from the previous snapshot, so they
    /// are also set when this one takes effect.
    pub(crate) former_keys: Arc<FormerKeys>,
    /// The node's recheck signal, for the tasks that watch key sets and CAs.
    pub(crate) rechecks: Arc<Rechecks>,
}

impl Guards {
    /// Returns the guard of the port that `holder` connects to.
    pub(crate) fn of(&self, holder: Holder) -> &Arc<Guard> {
        match holder {
            Holder::Agent => &self.agents,
            Holder::Client => &self.clients,
            Holder::Operator => &self.operators,
        }
    }

    /// Returns the rights of a token that the admin port's guard has admitted.
    pub(crate) fn admin_scope(&self, claims: &Claims) -> Result<AdminScope, NotAdmin> {
        self.former_keys.check(claims, &self.operators)?;
        AdminScope::granted(claims, &self.operators, &[&self.clients, &self.agents])
    }

    /// Takes over the keys that the admin port has shared, up to and including the `previous` guards.
    pub(crate) fn inherit_former_keys(&mut self, previous: &Guards) {
        let mut keys = previous.shared_keys();
        keys.record(&self.operators, &[&previous.clients, &previous.agents]);
        self.former_keys = Arc::new(keys);
    }

    /// Returns the keys that the admin port shares with another port, or has ever shared.
    pub(crate) fn shared_keys(&self) -> FormerKeys {
        let mut keys = FormerKeys::clone(&self.former_keys);
        keys.record(&self.operators, &[&self.clients, &self.agents]);
        keys
    }

    /// Returns a warning if the admin port keeps a key that another port has given up.
    pub(crate) fn former_key_warning(&self) -> Option<&'static str> {
        self.shared_keys().is_left_to(&self.operators, &[&self.clients, &self.agents]).then_some(
            "admin.auth: still has a key that another port had, so that port's old tokens are admin tokens on a new \
             node, or after a restart without data_dir; replace the key of admin.auth too",
        )
    }
}

/// Returns the settings that policies are compiled from, for a configuration file without dynamic entries.
pub(crate) fn policy_settings(config: &ProxyConfig) -> Settings<'_> {
    settings(config, Arc::new(ReservationTable::configured(config)))
}

fn settings(config: &ProxyConfig, hosts: Arc<ReservationTable>) -> Settings<'_> {
    Settings {
        endpoints: &config.endpoints,
        dynamic: &[],
        required: &[],
        known_tenants: None,
        logins: &config.logins,
        domains: Domains::new(
            &config.domains,
            config.tenants().map(|(id, tenant)| (id, &tenant.domains[..])),
        )
        .with_port_hosts(config.port_hosts),
        hosts,
        anonymous_forward: config.anonymous_forward,
        keys: KeyScope::new(&config.auth, config.tenants().map(|(id, tenant)| (id, &tenant.auth))),
    }
}

/// Returns the settings that policies are compiled from, for a configuration file and its dynamic entries.
pub(crate) fn overlay_settings(overlay: &Overlay) -> Settings<'_> {
    let file = overlay.file();
    let base = settings(&overlay.config.proxy, overlay.hosts.clone());
    let former_domains = overlay.document.iter().flat_map(|document| document.former_domains());
    Settings {
        domains: base.domains.with_former(former_domains),
        endpoints: &file.proxy.endpoints,
        dynamic: &overlay.policies,
        required: &file.dynamic.required,
        known_tenants: overlay.known_tenants(),
        ..base
    }
}
