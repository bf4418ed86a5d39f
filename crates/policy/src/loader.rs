//! The compilation of policies, at startup, on reload and when a dynamic source changes.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use piko_auth::RevocationList;
use piko_login::{ClaimFilter, Logins, RefreshOwners};
use piko_store::StoreHandle;
use piko_telemetry::metrics::counters;
use piko_units::Invalid;
use prometheus::{IntCounterVec, Registry};

use crate::auth::method::Loaded;
use crate::auth::session_claims::SessionClaims;
use crate::config::EndpointConfig;
use crate::set::entry::{DynamicEntry, Entry};
use crate::set::{PolicySet, Settings};
use crate::step::Source;

/// The compiler of a node's policies. It holds the state that outlives any one policy set.
pub struct PolicyLoader {
    /// The key that seals login sessions.
    session_key: [u8; 32],
    /// A second key, which opens sessions but seals none.
    accepted_session_key: Option<[u8; 32]>,
    refresh_owners: Option<Arc<dyn RefreshOwners>>,
    store: Arc<StoreHandle>,
    revocations: Arc<ArcSwap<RevocationList>>,
    decisions: IntCounterVec,
    /// The auth services that dynamic entries share.
    dynamic_methods: Mutex<Loaded>,
}

impl PolicyLoader {
    /// Creates a loader, and registers the metric of policy decisions.
    pub fn new(session_key: [u8; 32], store: Arc<StoreHandle>, registry: &Registry) -> PolicyLoader {
        let decisions = counters(
            registry,
            "piko_policy_decisions_total",
            "Decisions of policy rules by result: allowed, denied, not_enforced",
            &["rule", "result"],
        );
        PolicyLoader {
            session_key,
            accepted_session_key: None,
            refresh_owners: None,
            revocations: Arc::default(),
            store,
            decisions,
            dynamic_methods: Mutex::default(),
        }
    }

    /// Leaves the refresh of each login session to the node that owns it.
    #[must_use]
    pub fn with_refresh_owners(self, owners: Arc<dyn RefreshOwners>) -> PolicyLoader {
        PolicyLoader { refresh_owners: Some(owners), ..self }
    }

    /// Provides the list of deleted tenants, so that rate limits start anew for a tenant that reuses such an ID.
    #[must_use]
    pub fn with_revocations(self, revocations: Arc<ArcSwap<RevocationList>>) -> PolicyLoader {
        PolicyLoader { revocations, ..self }
    }

    /// Also accepts the login sessions that are sealed with `key`.
    #[must_use]
    pub fn with_accepted_session_key(self, key: Option<[u8; 32]>) -> PolicyLoader {
        PolicyLoader { accepted_session_key: key, ..self }
    }

    /// Returns a loader for checks outside a node.
    pub fn detached() -> PolicyLoader {
        let registry = Registry::new();
        PolicyLoader::new(rand::random(), Arc::new(StoreHandle::new(&registry)), &registry)
    }

    /// Compiles the policies and reads their files. Unchanged logins keep the state that they have in `previous`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub fn load(&self, settings: Settings<'_>, previous: Option<&PolicySet>) -> Result<PolicySet, Invalid> {
        let mut loaded = Loaded::default();
        let mut set = self.build(&settings, Some(&mut loaded))?;
        set.wants_client_certs = loaded.has_client_certs();
        if set.has_logins {
            let filter = |login: &str| claim_filter(login, &set, &settings);
            let logins =
                Logins::new(settings.logins, self.session_key, filter, previous.and_then(PolicySet::logins));
            let logins = logins.map_err(|message| Invalid::new("proxy.logins", message))?;
            let logins = logins.with_accepted_key(self.accepted_session_key);
            set.logins = Some(restrict_hosts(logins.with_owners(self.refresh_owners.clone()), settings));
        }
        Ok(set)
    }

    /// Replaces what `running` has from a dynamic source. The file's entries keep their state, and no file is read.
    pub fn update(&self, settings: Settings<'_>, running: &PolicySet) -> PolicySet {
        self.dynamic_methods.lock().prune();
        let mut set = PolicySet::new(running.file_entries.clone(), &settings, self.decisions.clone());
        set.wants_client_certs = running.wants_client_certs;
        let logins =
            running.logins().map(|logins| logins.with_filters(|login| claim_filter(login, &set, &settings)));
        set.logins = logins.map(|logins| restrict_hosts(logins, settings));
        set
    }

    /// Compiles a validated entry that names no file.
    ///
    /// # Errors
    /// Fails if a value is invalid.
    pub fn dynamic_entry(&self, pattern: &str, config: &EndpointConfig) -> Result<DynamicEntry, Invalid> {
        let loaded = &mut *self.dynamic_methods.lock();
        let entry = Entry::new(&mut Source {
            pattern,
            config,
            store: &self.store,
            revocations: &self.revocations,
            loaded: Some(loaded),
        })?;
        Ok(DynamicEntry::new(entry))
    }

    /// Removes the metrics of a deleted entry, which would otherwise pile up.
    pub fn forget(&self, entry: &DynamicEntry) {
        let entry = &entry.0;
        let rules = entry.internal.iter().chain(entry.steps().flat_map(|step| step.counted_rules()));
        for rule in rules {
            rule.forget(&self.decisions);
        }
    }

    /// Compiles the policies for simulations. Opens no file, so secrets need not be present.
    ///
    /// # Errors
    /// Fails if a value is invalid.
    pub fn compile(&self, settings: &Settings<'_>) -> Result<PolicySet, Invalid> {
        self.build(settings, None)
    }

    /// Compiles the file's entries into a set without logins. Without `loaded`, it opens no file.
    fn build(&self, settings: &Settings<'_>, mut loaded: Option<&mut Loaded>) -> Result<PolicySet, Invalid> {
        let mut entries = Vec::new();
        for (pattern, config) in settings.endpoints {
            let mut source = Source {
                pattern,
                config,
                store: &self.store,
                revocations: &self.revocations,
                loaded: loaded.as_deref_mut(),
            };
            entries.push(Arc::new(Entry::new(&mut source)?));
        }
        Ok(PolicySet::new(entries, settings, self.decisions.clone()))
    }
}

/// Returns the filter that keeps, in the sessions of `login`, the claims that any entry's rules read.
fn claim_filter(login: &str, set: &PolicySet, settings: &Settings<'_>) -> Arc<dyn ClaimFilter> {
    let entries = set.file_entries.iter().chain(settings.dynamic.iter().map(|entry| &entry.0));
    Arc::new(SessionClaims::new(login, entries.flat_map(|entry| &entry.login_rules)))
}

/// Limits the hosts that logins with a `callback` may hand a session over to.
///
/// Hosts that agents claim are left out, since their DNS records could lead a handover elsewhere. Without
/// `proxy.domains` any host would pass, so the logins get no hosts at all.
fn restrict_hosts(logins: Logins, Settings { domains, hosts, .. }: Settings<'_>) -> Logins {
    if !domains.is_restricted() {
        return logins;
    }
    logins.with_hosts(Arc::new(move |host| domains.serves(host) || hosts.endpoint(host).is_some()))
}
