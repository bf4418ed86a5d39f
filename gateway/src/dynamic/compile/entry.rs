//! The checks of one entry that do not depend on the other dynamic entries.

use std::collections::BTreeMap;

use piko_policy::{DynamicEntry, PolicyLoader};
use piko_units::Invalid;
use piko_wire::TenantId;
use serde_json::Value;

use super::scope::Scope;
use crate::config::{EndpointConfig, TenantConfig};
use crate::dynamic::format::{ENDPOINT, TENANT, TenantEntry};

/// Maximum size of one entry as JSON. A fixed response has up to half of it.
pub(crate) const MAX_ENTRY_BYTES: usize = 128 << 10;

pub(super) struct Endpoint {
    pub(super) config: EndpointConfig,
    pub(super) compiled: DynamicEntry,
}

/// `has_token_keys` is whether the proxy port or any tenant has keys.
pub(super) fn endpoint(
    name: &str,
    json: &str,
    scope: &Scope,
    has_token_keys: bool,
    loader: &PolicyLoader,
) -> Result<Endpoint, Invalid> {
    let key = format!("proxy.endpoints.{name}");
    let config = ENDPOINT
        .read(&mapping(&key, json)?)
        .map_err(|invalid| within(&key, &invalid.key, invalid.message))?;
    let mut alone = BTreeMap::from([(name.to_owned(), config)]);
    scope.file.proxy.validate_endpoints(&alone, has_token_keys)?;
    let config = alone.remove(name).unwrap_or_default();
    scope.check_endpoint(name, &config).map_err(|invalid| within(&key, &invalid.key, invalid.message))?;
    Ok(Endpoint { compiled: loader.dynamic_entry(name, &config)?, config })
}

/// Leaves out the parts that the file has.
pub(super) fn tenant(id: &str, json: &str, scope: &Scope) -> Result<TenantEntry, Invalid> {
    let key = |part: &str| format!("{part}.tenants.{id}");
    id.parse::<TenantId>().map_err(|e| Invalid::new(key("proxy"), e.to_string()))?;
    let mut value = mapping(&key("proxy"), json)?;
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
        // More likely an empty value in a template than a way to admit everyone.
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

fn mapping(key: &str, json: &str) -> Result<Value, Invalid> {
    if json.len() > MAX_ENTRY_BYTES {
        return Err(Invalid::new(key, format!("is larger than the limit of {} KiB", MAX_ENTRY_BYTES >> 10)));
    }
    serde_json::from_str(json).ok().filter(Value::is_object).ok_or_else(|| Invalid::new(key, NOT_A_MAPPING))
}

fn within(section: &str, key: &str, message: String) -> Invalid {
    Invalid::new(if key.is_empty() { section.to_owned() } else { format!("{section}.{key}") }, message)
}
