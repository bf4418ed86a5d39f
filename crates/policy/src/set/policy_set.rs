//! The compiled policies of one configuration.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use piko_auth::{AdmittedRequest, Denied, KeyScope};
use piko_login::{LoginConfig, Logins};
use piko_units::fold_name;
use piko_wire::{EndpointKey, TenantId};
use prometheus::IntCounterVec;
use smol_str::ToSmolStr as _;

use crate::auth::file_credential::FileCredential;
use crate::config::EndpointConfig;
use crate::matcher::pattern::PatternMap;
use crate::resolve::destination::ResolvedEndpoint;
use crate::resolve::domains::Domains;
use crate::resolve::{CustomDomains, Selector};
use crate::set::endpoint::{EndpointPolicy, Matched};
use crate::set::entry::{DynamicEntry, Entry};
use crate::set::protocols::{self, PluginHooks, Served};
use crate::step::Trust;

/// The validated settings of the proxy port that admission depends on.
pub struct Settings<'c> {
    /// The entries of `proxy.endpoints` in the file.
    pub endpoints: &'c BTreeMap<String, EndpointConfig>,
    /// The entries from a dynamic source.
    pub dynamic: &'c [DynamicEntry],
    /// The patterns of `dynamic.required`, whose endpoints are closed unless they have an entry.
    pub required: &'c [String],
    /// The tenants that are served. If it is set, the endpoints of any other tenant are closed.
    pub known_tenants: Option<HashSet<TenantId>>,
    /// The logins of `proxy.logins`, by name.
    pub logins: &'c BTreeMap<String, LoginConfig>,
    /// The domains of `proxy.domains`, and those of the tenants.
    pub domains: Domains,
    /// The custom domains in `proxy.endpoints`.
    pub hosts: Arc<dyn CustomDomains>,
    /// Whether clients may dial TCP endpoints by name where no key could verify a token (`proxy.anonymous_forward`).
    pub anonymous_forward: bool,
    /// The keys of `proxy.auth` and of the tenants.
    pub keys: KeyScope,
}

/// The compiled policies of one configuration. A set is immutable, so a reload builds a new one.
pub struct PolicySet {
    /// The entries of the file, which an update of the dynamic ones reuses.
    pub(crate) file_entries: Vec<Arc<Entry>>,
    /// All entries, of the file and dynamic, by pattern.
    entries: PatternMap<Arc<Entry>>,
    /// The entries whose patterns have uppercase letters, by the folded pattern.
    folded: PatternMap<Vec<Arc<Entry>>>,
    /// For each folded pattern of `dynamic.required`, the entry that closes an endpoint without an entry of its own.
    required: PatternMap<Arc<Entry>>,
    /// The tenants that are served, and the entry that closes the endpoints of the others.
    known_tenants: Option<(HashSet<TenantId>, Arc<Entry>)>,
    /// The folded patterns of the endpoints that routes lead to.
    route_targets: PatternMap<()>,
    has_rules: bool,
    pub(crate) anonymous_forward: bool,
    pub(crate) has_logins: bool,
    /// The logins. It is `None` if `proxy.logins` is empty, and in a set for simulations.
    pub(crate) logins: Option<Logins>,
    /// The domains whose subdomains name endpoints.
    pub domains: Domains,
    /// The tenants whose clients need a token.
    pub keys: KeyScope,
    /// Whether TLS handshakes must request a client certificate.
    pub wants_client_certs: bool,
    pub(crate) decisions: IntCounterVec,
}

/// How the entries for the lowercase form of a name apply to its other spellings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LowercaseEntries {
    /// They restrict the request, but grant it nothing.
    Restrict,
    /// They apply as if they spelled the name exactly.
    ApplyExactly,
}

impl PolicySet {
    pub(crate) fn new(
        file_entries: Vec<Arc<Entry>>,
        settings: &Settings<'_>,
        decisions: IntCounterVec,
    ) -> PolicySet {
        let entries = file_entries.iter().chain(settings.dynamic.iter().map(|entry| &entry.0));
        let mut folded = BTreeMap::<_, Vec<_>>::new();
        for entry in entries.clone().filter(|entry| fold_name(&entry.pattern) != entry.pattern) {
            folded.entry(fold_name(&entry.pattern)).or_default().push(entry.clone());
        }
        let targets: BTreeSet<_> = entries.clone().flat_map(|entry| &entry.route_targets).collect();
        let required: Vec<_> = settings.required.iter().map(|pattern| fold_name(pattern)).collect();
        let close = |pattern| Arc::new(Entry::closed(pattern, "dynamic.required demands an entry"));
        let unknown_tenant = || Arc::new(Entry::closed("*/*", "the tenant has no entry"));
        PolicySet {
            has_rules: !required.is_empty()
                || settings.known_tenants.is_some()
                || entries.clone().any(|entry| entry.has_rules()),
            entries: PatternMap::new(entries.map(|entry| (entry.pattern.as_str(), entry.clone()))),
            folded: PatternMap::new(folded.iter().map(|(pattern, entries)| (&**pattern, entries.clone()))),
            required: PatternMap::new(required.iter().map(|pattern| (&**pattern, close(pattern)))),
            known_tenants: settings.known_tenants.clone().map(|tenants| (tenants, unknown_tenant())),
            route_targets: PatternMap::new(targets.iter().map(|target| (target.as_str(), ()))),
            has_logins: !settings.logins.is_empty(),
            anonymous_forward: settings.anonymous_forward,
            logins: None,
            domains: settings.domains.clone(),
            keys: settings.keys.clone(),
            wants_client_certs: false,
            decisions,
            file_entries,
        }
    }

    /// Whether any request may have a rule or a login to pass. If not, the token alone decides.
    pub fn has_policies(&self) -> bool {
        self.has_rules || self.has_logins
    }

    /// Applies `proxy.anonymous_forward` to the result of `proxy.auth`.
    ///
    /// # Errors
    /// Fails if the client is denied, or if it dials by name where no key could verify its token.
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
    pub fn authenticates(&self, endpoint: &EndpointKey) -> bool {
        let has_any_of = |matched: &Matched<'_>| matched.entry.steps().any(|step| step.authenticates());
        self.keys.needs_token(endpoint.tenant.as_ref())
            || self.policy(endpoint).entries.iter().any(has_any_of)
    }

    /// Whether the endpoint's policy still trusts a credential: one of its files has the CA, or the user with the same
    /// password hash.
    ///
    /// The entry that has admitted the request decides, so that a wider entry cannot keep what it has removed. If that
    /// entry has lost its `any_of`, the method may have moved to any other entry of the endpoint, so all must agree.
    pub fn trusts(&self, credential: &FileCredential) -> bool {
        let mut is_guarded = false;
        let mut is_trusted_by_all = true;
        for matched in self.policy_of(&credential.destination).entries {
            let entry = matched.entry;
            let Some(trust) = entry.steps().find_map(|step| step.trust_in(&credential.proof)) else {
                continue;
            };
            let is_trusted = trust == Trust::Kept;
            if entry.pattern == credential.pattern && !entry.is_dynamic {
                return is_trusted;
            }
            is_guarded |= entry.steps().any(|step| step.authenticates());
            is_trusted_by_all &= is_trusted;
        }
        is_guarded && is_trusted_by_all
    }

    /// Returns the logins, unless `proxy.logins` is empty or the set is for simulations.
    pub fn logins(&self) -> Option<&Logins> {
        self.logins.as_ref()
    }

    /// Whether `proxy.logins` has an entry.
    pub fn has_logins(&self) -> bool {
        self.has_logins
    }

    /// The policy of an endpoint or of a listener.
    pub fn policy(&self, endpoint: &EndpointKey) -> EndpointPolicy<'_> {
        self.lookup(endpoint, LowercaseEntries::Restrict)
    }

    /// The policy that a request for this destination passes.
    pub(crate) fn policy_of(&self, destination: &ResolvedEndpoint) -> EndpointPolicy<'_> {
        // A wildcard listener's service dispatches on the host, so all spellings are one endpoint.
        let lowercase = if destination.is_under_wildcard() {
            LowercaseEntries::ApplyExactly
        } else {
            LowercaseEntries::Restrict
        };
        self.lookup(&destination.endpoint, lowercase)
    }

    /// Whether this `Authorization` value is a password for the destination's policy. This verifies nothing.
    pub fn expects_password(
        &self,
        destination: &ResolvedEndpoint,
        authorization: &http::HeaderValue,
    ) -> bool {
        self.policy_of(destination).owns(authorization)
    }

    /// The protocols that Go agents of the endpoint are served for.
    pub fn protocols(&self, endpoint: &EndpointKey, hooks: PluginHooks) -> Served {
        let is_target = !self.route_targets.matching(&fold_name(&endpoint.to_smolstr())).is_empty();
        protocols::served(endpoint, &self.policy(endpoint), hooks, is_target)
    }

    /// Finds the entries for an endpoint. A host reaches every spelling of a name, so the entries of all spellings
    /// match.
    fn lookup(&self, endpoint: &EndpointKey, lowercase_entries: LowercaseEntries) -> EndpointPolicy<'_> {
        let unknown_tenant = self.unknown_tenant(endpoint);
        if self.entries.is_empty() && self.required.is_empty() && unknown_tenant.is_none() {
            return EndpointPolicy::default();
        }

        let name = endpoint.to_smolstr();
        let lowercase = fold_name(&name);
        let exact = self.entries.matching(&name).into_iter();
        let mut entries: Vec<_> = exact.map(|entry| Matched { entry, is_exact: true }).collect();

        // The name, the pattern or both may have uppercase letters.
        let by_name = if lowercase == *name { Vec::new() } else { self.entries.matching(&lowercase) };
        let by_pattern = if self.folded.is_empty() { Vec::new() } else { self.folded.matching(&lowercase) };
        let is_exact = lowercase_entries == LowercaseEntries::ApplyExactly;
        let by_name = by_name.into_iter().map(|entry| Matched { entry, is_exact });
        let by_pattern = by_pattern.into_iter().flatten().map(|entry| Matched { entry, is_exact: false });
        for other in by_name.chain(by_pattern) {
            if !entries.iter().any(|known| Arc::ptr_eq(known.entry, other.entry)) {
                entries.push(other);
            }
        }

        if let Some(entry) = unknown_tenant.or_else(|| self.missing_entry(&entries, &name, &lowercase)) {
            entries.insert(0, Matched { entry, is_exact: true });
        }
        EndpointPolicy { entries, has_tenant: endpoint.tenant.is_some() }
    }

    /// Returns the entry that closes the endpoint if `dynamic.required` demands an entry that is not among `found`.
    fn missing_entry(&self, found: &[Matched<'_>], name: &str, lowercase: &str) -> Option<&Arc<Entry>> {
        // The file's patterns are a floor for all endpoints, not the policy of one.
        let is_own = |matched: &Matched<'_>| {
            matched.is_exact && (matched.entry.is_dynamic || matched.entry.pattern == name)
        };
        if self.required.is_empty() || found.iter().any(is_own) {
            return None;
        }
        self.required.matching(lowercase).pop()
    }

    /// Returns the entry that closes the endpoint if its tenant is unknown.
    fn unknown_tenant(&self, endpoint: &EndpointKey) -> Option<&Arc<Entry>> {
        let (known, closed) = self.known_tenants.as_ref()?;
        let tenant = endpoint.tenant.as_ref()?;
        if known.contains(tenant) { None } else { Some(closed) }
    }
}
