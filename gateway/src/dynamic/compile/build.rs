//! The assembly of an overlay. Of two entries that claim the same address, the one written earlier keeps it.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use piko_auth::AuthConfig;
use piko_policy::{DynamicEntry, PolicyLoader};
use piko_units::Invalid;
use serde_json::Value;

use super::entry::{self, Endpoint};
use super::scope::Scope;
use super::state::{Checked, EntryError, Overlay};
use crate::config::{AddressClaims, Config, EndpointConfig, ProxyTenantConfig};
use crate::dynamic::document::{Document, EntryKey};
use crate::dynamic::format::TenantEntry;

/// Maximum public ports of all entries. Each holds a file descriptor on every node.
const MAX_PORTS: usize = 1000;

/// A key that no token is signed with. Without any, a closed tenant would be open to the shared key.
static UNKNOWN_KEY: LazyLock<AuthConfig> = LazyLock::new(|| AuthConfig {
    hmac_secret_key: hex::encode(rand::random::<[u8; 32]>()).into(),
    ..AuthConfig::default()
});

struct Builder<'b> {
    overlay: Overlay,
    config: Config,
    scope: &'b Scope,
    claims: AddressClaims<'b>,
}

impl Overlay {
    /// The file alone. If it has a dynamic source, every endpoint is closed.
    pub(crate) fn at_start(file: Arc<Config>) -> Result<Overlay, Invalid> {
        let document = (!file.dynamic.is_enabled()).then(Arc::default);
        Ok(Overlay::of_file(Arc::new(Scope::new(file)?), document))
    }

    /// Compiles a validated file and a document, which is `None` while the node waits for it.
    pub(crate) fn new(
        file: Arc<Config>,
        document: Option<Arc<Document>>,
        loader: &PolicyLoader,
    ) -> Result<Overlay, Invalid> {
        build(Arc::new(Scope::new(file)?), document, loader, None)
    }

    /// The same file with another document. Unchanged entries are not compiled again, and keep their state.
    pub(crate) fn with_document(
        &self,
        document: Arc<Document>,
        loader: &PolicyLoader,
    ) -> Result<Overlay, Invalid> {
        build(self.scope.clone(), Some(document), loader, Some(self))
    }
}

fn build(
    scope: Arc<Scope>,
    document: Option<Arc<Document>>,
    loader: &PolicyLoader,
    previous: Option<&Overlay>,
) -> Result<Overlay, Invalid> {
    let overlay = Overlay::of_file(scope.clone(), document.clone());
    let Some(document) = document.filter(|document| !document.records.is_empty()) else {
        return Ok(overlay);
    };
    let (config, claims) = (Config::clone(&scope.file), scope.file.address_claims()?);
    let mut builder = Builder { overlay, config, scope: &scope, claims };
    let mut records: Vec<_> = document.records.iter().collect();
    records.sort_by_key(|(_, record)| record.revision);
    let entries = records.into_iter().filter_map(|(key, record)| Some((key, record.json.as_ref()?)));
    let (tenants, endpoints): (Vec<_>, Vec<_>) = entries.partition(|(key, _)| key.is_tenant());
    for (key, json) in tenants {
        let known = previous.map(|previous| &previous.tenants);
        builder.add_tenant(key, check(known, key, json, || entry::tenant(key.name(), json, &scope)));
    }
    let has_keys = builder.config.proxy.requires_tokens();
    let known = previous.filter(|previous| previous.config.proxy.requires_tokens() == has_keys);
    builder.overlay.endpoints.reserve(endpoints.len());
    for (key, json) in endpoints {
        let compile = || entry::endpoint(key.name(), json, &scope, has_keys, loader);
        builder.add_endpoint(key, check(known.map(|known| &known.endpoints), key, json, compile));
    }
    Ok(Overlay { config: Arc::new(builder.config), ..builder.overlay })
}

fn check<T>(
    known: Option<&HashMap<EntryKey, Arc<Checked<T>>>>,
    key: &EntryKey,
    json: &Arc<str>,
    check: impl FnOnce() -> Result<T, Invalid>,
) -> Arc<Checked<T>> {
    let same = known.and_then(|known| known.get(key)).filter(|known| known.json == *json);
    same.cloned().unwrap_or_else(|| Arc::new(Checked { json: json.clone(), result: check() }))
}

impl<'b> Builder<'b> {
    fn add_tenant(&mut self, key: &'b EntryKey, checked: Arc<Checked<TenantEntry>>) {
        let id = key.name();
        let parts = ["proxy", "upstream"].map(|part| (part, self.scope.has_tenant(part, id)));
        let written = || serde_json::from_str::<Value>(&checked.json).unwrap_or_default();
        if let Some((part, _)) =
            parts.iter().find(|(part, in_file)| *in_file && written().get(part).is_some())
        {
            self.overlay.errors.insert(key.clone(), EntryError::in_file(&format!("{part}.tenants.{id}")));
        }
        let added = checked.result.clone().and_then(|entry| self.insert_tenant(id, entry));
        if let Err(invalid) = added {
            self.overlay.errors.insert(key.clone(), EntryError::invalid(&invalid));
            self.close_tenant(
                key,
                serde_json::from_value(written()["proxy"]["domains"].clone()).unwrap_or_default(),
            );
        }
        self.overlay.tenants.insert(key.clone(), checked);
    }

    fn insert_tenant(&mut self, id: &'b str, entry: TenantEntry) -> Result<(), Invalid> {
        if let Some(clients) = entry.proxy {
            self.scope.check_domains(id, &clients.domains)?;
            self.claims.add_tenant(id, &clients.domains)?;
            self.config.proxy.tenants.insert(id.to_owned(), clients);
        }
        self.overlay.agent_tenants.extend(id.parse().ok().zip(entry.upstream.map(|agents| agents.auth)));
        Ok(())
    }

    /// Keeps its domains if they are not at fault, so that they fall neither to the default tenant nor to another.
    fn close_tenant(&mut self, key: &'b EntryKey, domains: Vec<String>) {
        let id = key.name();
        // An ID such as `*` must not become a pattern.
        let Ok(tenant) = id.parse() else { return };
        self.close(key, &format!("{id}/*"));
        if !self.scope.has_tenant("upstream", id) {
            self.overlay.agent_tenants.push((tenant, UNKNOWN_KEY.clone()));
        }
        for domains in [domains, Vec::new()].into_iter().filter(|_| !self.scope.has_tenant("proxy", id)) {
            let clients = ProxyTenantConfig { domains, auth: UNKNOWN_KEY.clone() };
            let is_valid = clients.validate(id).is_ok();
            if is_valid
                && self.insert_tenant(id, TenantEntry { proxy: Some(clients), upstream: None }).is_ok()
            {
                break;
            }
        }
    }

    fn add_endpoint(&mut self, key: &'b EntryKey, checked: Arc<Checked<Endpoint>>) {
        let name = key.name();
        if self.scope.file.proxy.endpoints.contains_key(name) {
            self.overlay.errors.insert(key.clone(), EntryError::in_file(&format!("proxy.endpoints.{name}")));
            return;
        }
        let added = checked.result.as_ref().map_err(Invalid::clone).and_then(|entry| {
            self.insert_addresses(name, &entry.config)?;
            self.overlay.policies.push(entry.compiled.clone());
            Ok(())
        });
        if let Err(invalid) = added {
            self.overlay.errors.insert(key.clone(), EntryError::invalid(&invalid));
            self.close(key, name);
            // Its hosts must not fall to another endpoint. They are kept if they are not at fault.
            let written = serde_json::from_str::<Value>(&checked.json).unwrap_or_default();
            let hosts = serde_json::from_value(written["hosts"].clone()).unwrap_or_default();
            let _ = self.insert_addresses(name, &EndpointConfig { hosts, ..EndpointConfig::default() });
        }
        self.overlay.endpoints.insert(key.clone(), checked);
    }

    fn insert_addresses(&mut self, name: &'b str, entry: &EndpointConfig) -> Result<(), Invalid> {
        let EndpointConfig { ref hosts, tls, port, udp, in_flight, .. } = *entry;
        if port.is_some() && self.claims.port_count() >= MAX_PORTS {
            let message = format!("exceeds the limit of {MAX_PORTS} ports; let agents request theirs");
            return Err(Invalid::new(format!("proxy.endpoints.{name}.port"), message));
        }
        self.scope.check_hosts(name, hosts, &self.claims)?;
        self.claims.add_endpoint(name, entry)?;
        if !hosts.is_empty() || tls.is_some() || port.is_some() || in_flight.is_some() {
            let addresses = EndpointConfig {
                hosts: hosts.clone(),
                tls,
                port,
                udp,
                in_flight,
                ..EndpointConfig::default()
            };
            self.config.proxy.endpoints.insert(name.to_owned(), addresses);
        }
        Ok(())
    }

    fn close(&mut self, key: &EntryKey, pattern: &str) {
        self.overlay.policies.push(DynamicEntry::closed(pattern, &format!("{key} is invalid")));
    }
}
