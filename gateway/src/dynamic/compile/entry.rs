//! The checks of one entry that do not depend on the other dynamic entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use piko_policy::{DynamicEntry, PolicyLoader};
use piko_units::Invalid;
use piko_wire::{EndpointKey, TenantId};
use serde_json::Value;

use super::claims::{Address, CLOSED, CLOSED_TENANT, Claim};
use super::scope::Scope;
use crate::config::{AddressClaims, EndpointConfig, ProxyTenantConfig, TenantConfig};
use crate::dynamic::document::EntryKey;
use crate::dynamic::format::{ENDPOINT, INHERITED, TENANT, TenantEntry};
use crate::names::PublicPort;

/// The maximum size of one entry as JSON. The body of a fixed response may take up half of it.
pub(crate) const MAX_ENTRY_BYTES: usize = 128 << 10;

/// A well-formed entry of `proxy.endpoints`.
pub(super) struct Endpoint {
    pub(super) config: EndpointConfig,
    pub(super) compiled: DynamicEntry,
    /// The error that the entry has if no key verifies its clients' tokens.
    pub(super) without_keys: Option<Invalid>,
}

/// An entry with the result of its checks. The result holds for as long as the entry and the file are unchanged.
pub(super) struct Checked<T> {
    pub(super) json: Arc<str>,
    pub(super) result: Result<T, Invalid>,
    /// The addresses that the entry claims. An invalid entry keeps each address that is not at fault, so that the
    /// address does not fall to another owner.
    pub(super) claims: Vec<Claim>,
}

pub(super) fn check_endpoint(
    key: &EntryKey,
    json: &Arc<str>,
    scope: &Scope,
    file: &AddressClaims<'_>,
    loader: &PolicyLoader,
) -> Checked<Endpoint> {
    let name = key.name().trim();
    let owner = match name.parse::<EndpointKey>() {
        Ok(owner) if !owner.endpoint.is_wildcard() && !scope.file.proxy.endpoints.contains_key(name) => owner,
        _ => CLOSED.clone(),
    };
    let checked = endpoint(key.name(), json, scope, loader)
        .and_then(|entry| Ok((addresses(key.name(), &entry.config, file)?, entry)));
    let (claimed, result) = match checked {
        Ok((claimed, entry)) => (claimed, Ok(entry)),
        Err(invalid) => (addresses_of_invalid(&owner, json, file), Err(invalid)),
    };
    let claims =
        claimed.into_iter().map(|address| Claim { address, entry: key.clone(), owner: owner.clone() });
    Checked { json: json.clone(), result, claims: claims.collect() }
}

/// Checks an endpoint's hosts and port against the file, and returns them.
fn addresses(name: &str, config: &EndpointConfig, file: &AddressClaims<'_>) -> Result<Vec<Address>, Invalid> {
    let hosts = file.check_endpoint(name, config)?.into_iter().map(|host| Address::Host(host.into()));
    let port = config.port.map(|number| Address::Port(PublicPort { number, udp: config.udp }));
    Ok(hosts.chain(port).collect())
}

/// Returns the hosts and the port of an invalid entry that pass the checks when each is taken alone.
fn addresses_of_invalid(owner: &EndpointKey, json: &str, file: &AddressClaims<'_>) -> Vec<Address> {
    let written = serde_json::from_str::<Value>(json).unwrap_or_default();
    let empty = EndpointConfig::default;
    let hosts = scalars(&written["hosts"]).map(|host| EndpointConfig { hosts: vec![host], ..empty() });
    let udp = scalars(&written["udp"]).any(|udp| udp == "true");
    let port = scalars(&written["port"]).next();
    let port = port.map(|port| EndpointConfig { port: port.parse().ok(), udp, ..empty() });
    let kept = hosts.chain(port).filter_map(|alone| addresses(&owner.to_string(), &alone, file).ok());
    kept.flatten().collect()
}

pub(super) fn check_tenant(
    key: &EntryKey,
    json: &Arc<str>,
    scope: &Scope,
    file: &AddressClaims<'_>,
) -> Checked<TenantEntry> {
    let owner = match key.name().parse() {
        Ok(id) => EndpointKey { tenant: Some(id), ..CLOSED.clone() },
        Err(_) => CLOSED.clone(),
    };
    let check = |domains: Vec<String>| -> Result<Vec<String>, Invalid> {
        let Some(id) = owner.tenant.as_ref().filter(|id| !scope.has_tenant("proxy", id.as_str())) else {
            return Ok(Vec::new());
        };
        let normal = file.check_tenant(id, &domains)?;
        ProxyTenantConfig { domains, ..ProxyTenantConfig::default() }.validate(id.as_str())?;
        for domain in &normal {
            scope.check_domain(id, domain)?;
        }
        Ok(normal)
    };

    let checked = tenant(key.name(), json, scope).and_then(|entry| {
        let domains = entry.proxy.as_ref().map(|clients| clients.domains.clone()).unwrap_or_default();
        Ok((check(domains)?, entry))
    });
    let (domains, result) = match checked {
        Ok((domains, entry)) => (domains, Ok(entry)),
        Err(invalid) => {
            let written = serde_json::from_str::<Value>(json).unwrap_or_default();
            let kept = scalars(&written["proxy"]["domains"]).filter_map(|domain| check(vec![domain]).ok());
            (kept.flatten().collect(), Err(invalid))
        }
    };

    let claim = |domain: String| Claim {
        address: Address::Domain(domain.into()),
        entry: key.clone(),
        owner: owner.clone(),
    };
    Checked { json: json.clone(), result, claims: domains.into_iter().map(claim).collect() }
}

/// Returns the items of a list, or a single value, as text.
fn scalars(value: &Value) -> impl Iterator<Item = String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter();
    items
        .filter(|item| !item.is_null())
        .map(|item| item.as_str().map_or_else(|| item.to_string(), |text| text.trim().to_owned()))
}

/// Parses, validates and compiles the entry of an endpoint.
fn endpoint(name: &str, json: &str, scope: &Scope, loader: &PolicyLoader) -> Result<Endpoint, Invalid> {
    let key = format!("proxy.endpoints.{name}");
    let value = mapping(&key, json)?;
    if value.get(INHERITED).is_some() {
        let message =
            "the entry is from another tenant that had this ID; delete it, or write it without this key";
        return Err(within(&key, INHERITED, message.into()));
    }
    let config = ENDPOINT.read(&value).map_err(|invalid| within(&key, &invalid.key, invalid.message))?;

    // Whether the entry has keys depends on its tenant's entry, so it is validated for both cases.
    let mut alone = BTreeMap::from([(name.to_owned(), config)]);
    let without_keys = scope.file.proxy.validate_endpoints(&alone, /* has_token_keys */ false).err();
    if without_keys.is_some() {
        scope.file.proxy.validate_endpoints(&alone, /* has_token_keys */ true)?;
    }

    let config = alone.remove(name).unwrap_or_default();
    scope.check_endpoint(name, &config).map_err(|invalid| within(&key, &invalid.key, invalid.message))?;
    Ok(Endpoint { compiled: loader.dynamic_entry(name, &config)?, config, without_keys })
}

/// Parses and validates the entry of a tenant, leaving out the sections that the file has for it.
fn tenant(id: &str, json: &str, scope: &Scope) -> Result<TenantEntry, Invalid> {
    let key = |part: &str| format!("{part}.tenants.{id}");
    id.parse::<TenantId>().map_err(|e| Invalid::new(key("proxy"), e.to_string()))?;
    if id == CLOSED_TENANT {
        return Err(Invalid::new(key("proxy"), "is reserved; choose another ID"));
    }
    let mut value = mapping(&key("proxy"), json)?;
    if value.get(INHERITED).is_some() {
        let message =
            "was deleted or replaced after this node last read the store; restore its access to the store";
        return Err(Invalid::new(key("proxy"), message));
    }

    if let Some(parts) = value.as_object_mut() {
        parts.retain(|part, _| !scope.has_tenant(part, id));
    }
    if let Some(part) =
        ["proxy", "upstream"].into_iter().find(|part| value.get(part).is_some_and(Value::is_null))
    {
        return Err(Invalid::new(key(part), NOT_A_MAPPING));
    }
    let mut entry = TENANT.read(&value).map_err(|Invalid { key: at, message }| {
        match at.split_once('.').unwrap_or((&at, "")) {
            (part @ ("proxy" | "upstream"), rest) => within(&key(part), rest, message),
            _ => Invalid::new(at, format!("{message} (a tenant has the sections proxy and upstream)")),
        }
    })?;

    if let Some(clients) = &mut entry.proxy {
        clients.validate(id)?;
        // An `auth` section without a key is more likely an empty value in a template than meant to admit everyone.
        if value["proxy"].get("auth").is_some() && !clients.auth.is_enabled() {
            return Err(within(&key("proxy"), "auth", "has no key; set one, or remove the section".into()));
        }
        scope.confine_keys(&key("proxy"), &mut clients.auth)?;
    }
    if let Some(agents) = &mut entry.upstream {
        TenantConfig { id: id.to_owned(), auth: agents.auth.clone() }.validate(&key("upstream"))?;
        scope.confine_keys(&key("upstream"), &mut agents.auth)?;
    }
    Ok(entry)
}

const NOT_A_MAPPING: &str = "expected keys and values; for none, write {}";

/// Parses the JSON of an entry, which must be a mapping of at most [`MAX_ENTRY_BYTES`].
fn mapping(key: &str, json: &str) -> Result<Value, Invalid> {
    if json.len() > MAX_ENTRY_BYTES {
        return Err(Invalid::new(key, format!("is larger than the limit of {} KiB", MAX_ENTRY_BYTES >> 10)));
    }
    serde_json::from_str(json).ok().filter(Value::is_object).ok_or_else(|| Invalid::new(key, NOT_A_MAPPING))
}

/// Returns an error for a `key` that is relative to `section`.
fn within(section: &str, key: &str, message: String) -> Invalid {
    Invalid::new(if key.is_empty() { section.to_owned() } else { format!("{section}.{key}") }, message)
}
