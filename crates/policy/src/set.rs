//! The compiled policies of one configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use piko_auth::{AdmittedRequest, Denied, KeyScope};
use piko_login::{ClaimFilter, LoginConfig, Logins, RefreshOwners};
use piko_store::StoreHandle;
use piko_telemetry::metrics::counters;
use piko_units::{Invalid, fold_name};
use piko_wire::EndpointKey;
use prometheus::{IntCounterVec, Registry};
use smol_str::ToSmolStr as _;

use crate::auth::method::Loaded;
use crate::auth::session_claims::SessionClaims;
use crate::config::{EndpointConfig, target_patterns};
use crate::endpoint::{EndpointPolicy, Matched};
use crate::entry::Entry;
use crate::matcher::pattern::PatternMap;
use crate::protocols::{self, PluginHooks, Served};
use crate::resolve::destination::Destination;
use crate::resolve::domains::Domains;
use crate::resolve::{CustomDomains, Selector};
use crate::step::Source;

/// The validated settings of the proxy port that admission depends on.
pub struct Settings<'c> {
    /// `proxy.endpoints`.
    pub endpoints: &'c BTreeMap<String, EndpointConfig>,
    /// `proxy.logins`.
    pub logins: &'c BTreeMap<String, LoginConfig>,
    /// `proxy.domains`, and those of the tenants.
    pub domains: Domains,
    /// The custom domains in `proxy.endpoints`.
    pub hosts: Arc<dyn CustomDomains>,
    /// `proxy.anonymous_forward`.
    pub anonymous_forward: bool,
    /// The keys of `proxy.auth` and of the tenants.
    pub keys: KeyScope,
}

/// Immutable: a reload builds a new one.
pub struct PolicySet {
    entries: PatternMap<Arc<Entry>>,
    /// The entries whose patterns have uppercase letters, by the folded pattern.
    folded: PatternMap<Vec<Arc<Entry>>>,
    /// The endpoints that routes lead to, folded.
    route_targets: PatternMap<()>,
    has_rules: bool,
    anonymous_forward: bool,
    pub(crate) has_logins: bool,
    /// `None` if `proxy.logins` is empty, and in a set for simulations.
    pub(crate) logins: Option<Logins>,
    /// The domains whose subdomains name endpoints.
    pub domains: Domains,
    /// The tenants whose clients need a token.
    pub keys: KeyScope,
    /// TLS handshakes must ask for a client certificate.
    pub wants_client_certs: bool,
    pub(crate) decisions: IntCounterVec,
}

/// The parts of a node that outlive its policies.
pub struct PolicyLoader {
    /// Seals login sessions.
    session_key: [u8; 32],
    refresh_owners: Option<Arc<dyn RefreshOwners>>,
    store: Arc<StoreHandle>,
    decisions: IntCounterVec,
}

impl PolicyLoader {
    /// Registers the metric of policy decisions.
    pub fn new(session_key: [u8; 32], store: Arc<StoreHandle>, registry: &Registry) -> PolicyLoader {
        let decisions = counters(
            registry,
            "piko_policy_decisions_total",
            "Decisions of policy rules by result: allowed, denied, not_enforced",
            &["rule", "result"],
        );
        PolicyLoader { session_key, refresh_owners: None, store, decisions }
    }

    /// Leaves the refresh of each login session to the node that owns it.
    #[must_use]
    pub fn with_refresh_owners(self, owners: Arc<dyn RefreshOwners>) -> PolicyLoader {
        PolicyLoader { refresh_owners: Some(owners), ..self }
    }

    /// A loader for checks outside a node.
    pub fn detached() -> PolicyLoader {
        let registry = Registry::new();
        PolicyLoader::new(rand::random(), Arc::new(StoreHandle::new(&registry)), &registry)
    }

    /// Compiles the policies and reads their files. Unchanged logins keep the state that they have in `previous`.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn load(&self, settings: Settings<'_>, previous: Option<&PolicySet>) -> Result<PolicySet, Invalid> {
        let mut loaded = Loaded::default();
        let mut set = self.build(&settings, Some(&mut loaded))?;
        set.wants_client_certs = loaded.has_client_certs();
        if set.has_logins {
            let Settings { endpoints, logins, domains, hosts, .. } = settings;
            let filter =
                |login: &str| -> Arc<dyn ClaimFilter> { Arc::new(SessionClaims::new(login, endpoints)) };
            let logins =
                Logins::new(logins, self.session_key, filter, previous.and_then(|set| set.logins.as_ref()));
            let logins = logins.map_err(|message| Invalid::new("proxy.logins", message))?;
            let logins = logins.with_owners(self.refresh_owners.clone());
            // Not the hosts that agents claim: their DNS records could lead a handover elsewhere. Without domains, any
            // host would pass. Logins with a `callback` need them.
            set.logins = Some(match domains.is_restricted() {
                true => logins
                    .with_hosts(Arc::new(move |host| domains.serves(host) || hosts.endpoint(host).is_some())),
                false => logins,
            });
        }
        Ok(set)
    }

    /// Compiles the policies for simulations. Opens no file, so secrets need not be present.
    ///
    /// # Errors
    /// If a value is invalid.
    pub fn compile(&self, settings: &Settings<'_>) -> Result<PolicySet, Invalid> {
        self.build(settings, None)
    }

    fn build(&self, settings: &Settings<'_>, mut loaded: Option<&mut Loaded>) -> Result<PolicySet, Invalid> {
        let (mut entries, mut folded, mut targets) =
            (Vec::new(), BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        for (pattern, config) in settings.endpoints {
            let mut source = Source { pattern, config, store: &self.store, loaded: loaded.as_deref_mut() };
            let entry = Arc::new(Entry::new(&mut source)?);
            if fold_name(pattern) != *pattern {
                folded.entry(fold_name(pattern)).or_default().push(entry.clone());
            }
            targets.extend(
                target_patterns(pattern, &config.routes).map(|target| fold_name(&target).into_owned()),
            );
            entries.push((pattern.as_str(), entry));
        }
        Ok(PolicySet {
            has_rules: entries.iter().any(|(_, entry)| entry.has_rules()),
            entries: PatternMap::new(entries.into_iter()),
            folded: PatternMap::new(folded.iter().map(|(pattern, entries)| (&**pattern, entries.clone()))),
            route_targets: PatternMap::new(targets.iter().map(|target| (target.as_str(), ()))),
            has_logins: !settings.logins.is_empty(),
            anonymous_forward: settings.anonymous_forward,
            logins: None,
            domains: settings.domains.clone(),
            keys: settings.keys.clone(),
            wants_client_certs: false,
            decisions: self.decisions.clone(),
        })
    }
}

impl PolicySet {
    /// Whether any request may have a rule or a login to pass. If not, the token alone decides.
    pub fn has_policies(&self) -> bool {
        self.has_rules || self.has_logins
    }

    /// Applies `proxy.anonymous_forward` to the result of `proxy.auth`.
    ///
    /// # Errors
    /// If the client is denied, or dials by name where no key could verify its token.
    pub fn restrict(
        &self,
        selector: Selector<'_>,
        admitted: Result<AdmittedRequest, Denied>,
    ) -> Result<AdmittedRequest, Denied> {
        match (selector, &admitted) {
            (Selector::Tcp(_), Ok(client))
                if !self.anonymous_forward && !self.keys.needs_token(client.tenant.as_ref()) =>
            {
                Err(Denied::Missing)
            }
            _ => admitted,
        }
    }

    /// Whether the endpoint's clients need a token, or must pass `access.any_of`.
    pub(crate) fn authenticates(&self, endpoint: &EndpointKey) -> bool {
        let has_any_of = |matched: &Matched<'_>| matched.entry.steps().any(|step| step.authenticates());
        self.keys.needs_token(endpoint.tenant.as_ref())
            || self.policy(endpoint).entries.iter().any(has_any_of)
    }

    /// `proxy.logins`, unless it is empty or the set is for simulations.
    pub fn logins(&self) -> Option<&Logins> {
        self.logins.as_ref()
    }

    /// Whether `proxy.logins` has an entry.
    pub fn has_logins(&self) -> bool {
        self.has_logins
    }

    /// The policy of an endpoint or of a listener.
    pub fn policy(&self, endpoint: &EndpointKey) -> EndpointPolicy<'_> {
        self.lookup(endpoint, false)
    }

    /// The policy that a request for this destination passes.
    pub(crate) fn policy_of(&self, destination: &Destination) -> EndpointPolicy<'_> {
        // A wildcard listener's service dispatches on the host, so all spellings are one endpoint.
        self.lookup(&destination.endpoint, destination.is_under_wildcard())
    }

    /// The protocols that Go agents of the endpoint are served for.
    pub fn protocols(&self, endpoint: &EndpointKey, hooks: PluginHooks) -> Served {
        let is_target = !self.route_targets.matching(&fold_name(&endpoint.to_smolstr())).is_empty();
        protocols::served(endpoint, &self.policy(endpoint), hooks, is_target)
    }

    /// A host reaches every spelling of a name, so the entries of all spellings match.
    fn lookup(&self, endpoint: &EndpointKey, is_lowercase_exact: bool) -> EndpointPolicy<'_> {
        if self.entries.is_empty() {
            return EndpointPolicy::default();
        }
        let name = endpoint.to_smolstr();
        let exact = self.entries.matching(&name).into_iter();
        let mut entries: Vec<_> = exact.map(|entry| Matched { entry, is_exact: true }).collect();
        let lowercase = fold_name(&name);
        let by_name = if lowercase == *name { Vec::new() } else { self.entries.matching(&lowercase) };
        let by_pattern = if self.folded.is_empty() { Vec::new() } else { self.folded.matching(&lowercase) };
        let by_name = by_name.into_iter().map(|entry| Matched { entry, is_exact: is_lowercase_exact });
        for other in
            by_name.chain(by_pattern.into_iter().flatten().map(|entry| Matched { entry, is_exact: false }))
        {
            if !entries.iter().any(|known| Arc::ptr_eq(known.entry, other.entry)) {
                entries.push(other);
            }
        }
        EndpointPolicy { entries, has_tenant: endpoint.tenant.is_some() }
    }
}
