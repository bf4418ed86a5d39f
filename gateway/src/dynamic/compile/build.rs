//! The compilation of the file and the document into an overlay.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use piko_auth::AuthConfig;
use piko_policy::config::route_loops;
use piko_policy::{DynamicEntry, PolicyLoader};
use piko_units::Invalid;
use piko_wire::TenantId;
use serde_json::Value;

use super::claims::{Address, CLOSED_TENANT, Claim};
use super::entry::{Checked, Endpoint, check_endpoint, check_tenant};
use super::scope::{Scope, spans_tenants, tenant_of};
use super::state::{EntryError, Overlay};
use crate::config::{Config, ProxyTenantConfig};
use crate::dynamic::document::{Document, EntryKey};
use crate::dynamic::format::TenantEntry;

/// A key that no token is signed with, for tenants whose entry is invalid. A tenant without any key would be open to
/// tokens of the shared key.
pub(crate) static UNKNOWN_KEY: LazyLock<AuthConfig> = LazyLock::new(|| AuthConfig {
    hmac_secret_key: hex::encode(rand::random::<[u8; 32]>()).into(),
    ..AuthConfig::default()
});

impl Overlay {
    /// Compiles the file alone. If the file has a dynamic source, every endpoint is closed until its document arrives.
    pub(crate) fn at_start(file: Arc<Config>) -> Result<Overlay, Invalid> {
        let document = (!file.dynamic.is_enabled()).then(Arc::default);
        Overlay::new(file, document, &PolicyLoader::detached())
    }

    /// Compiles a validated file and a document, which is `None` while the node waits for it.
    pub(crate) fn new(
        file: Arc<Config>,
        document: Option<Arc<Document>>,
        loader: &PolicyLoader,
    ) -> Result<Overlay, Invalid> {
        compile(Arc::new(Scope::new(file)), document, loader, None)
    }

    /// Compiles the same file with another document. Unchanged entries are not compiled again, and keep their state.
    pub(crate) fn with_document(
        &self,
        document: Arc<Document>,
        loader: &PolicyLoader,
    ) -> Result<Overlay, Invalid> {
        compile(self.scope.clone(), Some(document), loader, Some(self))
    }
}

/// Compiles an overlay, reusing the checked entries of `cache`. The cache only saves work, and affects no decision.
fn compile(
    scope: Arc<Scope>,
    document: Option<Arc<Document>>,
    loader: &PolicyLoader,
    cache: Option<&Overlay>,
) -> Result<Overlay, Invalid> {
    let mut overlay = Overlay::of_file(scope.clone(), document.clone());
    let Some(document) = document.filter(|document| !document.records.is_empty()) else {
        return Ok(overlay);
    };
    let mut config = Config::clone(&scope.file);
    let file = scope.file.address_claims()?;

    let mut tenants = Vec::new();
    let mut endpoints = Vec::new();
    for (key, json) in document.entries() {
        if key.is_tenant() {
            let check = || check_tenant(key, json, &scope, &file);
            tenants.push((key.clone(), cached(cache.map(|cache| &cache.tenants), key, json, check)));
        } else if scope.file.proxy.endpoints.contains_key(key.name()) {
            overlay.errors.insert(key.clone(), EntryError::in_file(&key.config_key()));
        } else {
            let check = || check_endpoint(key, json, &scope, &file, loader);
            endpoints.push((key.clone(), cached(cache.map(|cache| &cache.endpoints), key, json, check)));
        }
    }
    overlay.tenants = tenants.iter().cloned().collect();
    overlay.endpoints = endpoints.iter().cloned().collect();

    let mut claims = Vec::new();
    for (key, checked) in &tenants {
        overlay.add_tenant(key, checked, &mut config);
        claims.extend(&checked.claims);
    }
    for (key, checked) in &endpoints {
        overlay.add_endpoint(key, checked, &config, &mut claims);
    }
    overlay.close_loops(&endpoints);
    let may_be_contested = !claims.is_empty();
    overlay.assign(claims, &mut config);

    let served = endpoints.iter().filter(|(key, _)| !overlay.closed.contains_key(key.name()));
    overlay.policies =
        served.filter_map(|(_, checked)| Some(checked.result.as_ref().ok()?.compiled.clone())).collect();
    if !overlay.errors.is_empty() || may_be_contested {
        let reason = "the address is contested, or its entry is invalid";
        overlay.closed.insert(format!("{CLOSED_TENANT}/*"), reason.into());
    }
    for (pattern, reason) in &overlay.closed {
        overlay.policies.push(DynamicEntry::closed(pattern, reason));
    }
    Ok(Overlay { config: Arc::new(config), ..overlay })
}

/// Returns the entry's result in `known` if its JSON is unchanged, and otherwise runs `check`.
fn cached<T>(
    known: Option<&HashMap<EntryKey, Arc<Checked<T>>>>,
    key: &EntryKey,
    json: &Arc<str>,
    check: impl FnOnce() -> Checked<T>,
) -> Arc<Checked<T>> {
    let same = known.and_then(|known| known.get(key)).filter(|known| known.json == *json);
    same.cloned().unwrap_or_else(|| Arc::new(check()))
}

impl Overlay {
    /// Adds the sections of a tenant that the file lacks. An invalid tenant is closed, but keeps its domains.
    fn add_tenant(&mut self, key: &EntryKey, checked: &Checked<TenantEntry>, config: &mut Config) {
        let id = key.name();
        let scope = self.scope.clone();
        let is_written = |part: &str| {
            serde_json::from_str::<Value>(&checked.json).is_ok_and(|json| json.get(part).is_some())
        };
        if let Some(part) =
            ["proxy", "upstream"].into_iter().find(|part| scope.has_tenant(part, id) && is_written(part))
        {
            self.errors.insert(key.clone(), EntryError::in_file(&format!("{part}.tenants.{id}")));
        }

        let (clients, agents) = match checked.result.clone() {
            Ok(entry) => (entry.proxy, entry.upstream.map(|agents| agents.auth)),
            Err(invalid) => {
                self.close(key, &invalid);
                let domains = checked.claims.iter().filter_map(|claim| match &claim.address {
                    Address::Domain(domain) => Some(domain.to_string()),
                    _ => None,
                });
                let clients = ProxyTenantConfig { domains: domains.collect(), auth: UNKNOWN_KEY.clone() };
                (Some(clients), Some(UNKNOWN_KEY.clone()))
            }
        };

        let Ok(tenant) = id.parse::<TenantId>() else { return };
        if let Some(clients) = clients
            && !scope.has_tenant("proxy", id)
        {
            config.proxy.tenants.insert(id.to_owned(), clients);
        }
        if let Some(auth) = agents
            && !scope.has_tenant("upstream", id)
        {
            self.agent_tenants.push((tenant, auth));
        }
    }

    /// Runs the checks that depend on the entry's own tenant, and adds the permitted claims to `claims`. An entry that
    /// fails a check is closed.
    fn add_endpoint<'c>(
        &mut self,
        key: &EntryKey,
        checked: &'c Checked<Endpoint>,
        config: &Config,
        claims: &mut Vec<&'c Claim>,
    ) {
        let name = key.name();
        let id = tenant_of(key.name().trim());
        let has_keys = || {
            id.and_then(|id| config.proxy.tenants.get(id)).is_some_and(|tenant| tenant.auth.is_enabled())
                || self.file().proxy.requires_tokens()
                || (spans_tenants(name) && config.proxy.requires_tokens())
        };
        let mut error = match &checked.result {
            Ok(Endpoint { without_keys: Some(invalid), .. }) if !has_keys() => Some(invalid.clone()),
            Ok(_) => None,
            Err(invalid) => Some(invalid.clone()),
        };

        let tenant = id.and_then(|id| self.tenants.get(&EntryKey::tenant(id)));
        for claim in &checked.claims {
            match self.scope.check_host(claim, tenant.map(|tenant| &tenant.claims[..]).unwrap_or_default()) {
                Ok(()) => claims.push(claim),
                Err(invalid) => error = error.or(Some(invalid)),
            }
        }

        if let Some(invalid) = error {
            self.close(key, &invalid);
        } else if let Some(mode) = checked.result.as_ref().ok().and_then(|entry| entry.config.tls)
            && let Ok(endpoint) = name.parse()
        {
            Arc::make_mut(&mut self.hosts).set_tls_mode(endpoint, mode);
        }
    }

    /// Closes the last dynamic entry of each routing loop. Entries that only lead into a loop stay open.
    fn close_loops(&mut self, endpoints: &[(EntryKey, Arc<Checked<Endpoint>>)]) {
        let file = self.file().clone();
        let dynamic = endpoints
            .iter()
            .filter_map(|(key, checked)| Some((key.name(), &checked.result.as_ref().ok()?.config)));
        let entries = file.proxy.endpoints.iter().map(|(name, entry)| (name.as_str(), entry)).chain(dynamic);
        for (names, invalid) in route_loops(entries.map(|(name, entry)| (name, &entry.routes[..]))) {
            let last = names
                .iter()
                .map(|name| EntryKey::endpoint(name))
                .rfind(|key| self.endpoints.contains_key(key));
            if let Some(key) = last {
                self.close(&key, &invalid);
            }
        }
    }

    /// Records an entry's error, and closes the endpoints that the entry is meant for.
    fn close(&mut self, key: &EntryKey, invalid: &Invalid) {
        let pattern = self.pattern_of(key);
        self.errors
            .insert(key.clone(), EntryError { closed: pattern.is_some(), ..EntryError::invalid(invalid) });
        if let Some(pattern) = pattern {
            self.closed.insert(pattern, format!("{key} is invalid"));
        }
    }
}
