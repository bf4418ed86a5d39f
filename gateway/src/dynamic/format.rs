//! The text form of the document and its entries.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use piko_auth::{AuthConfig, Revocation};
use piko_config::Fragment;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::document::{Document, Edits, EntryKey, canonical};
use super::redaction::redacted;
use crate::config::{Config, EndpointConfig, ProxyTenantConfig};

/// The maximum length of an entry's name in bytes, which is more than any valid name has.
const MAX_NAME: usize = 512;
/// The key that marks an entry as left by another tenant with the same ID. It is not a valid key, so every release
/// closes the entry.
pub(super) const INHERITED: &str = "inherited";

/// The parser of a whole document, which has the form of a partial configuration file.
static DOCUMENT: LazyLock<Fragment<Config>> = LazyLock::new(Fragment::default);
pub(super) static ENDPOINT: LazyLock<Fragment<EndpointConfig>> = LazyLock::new(Fragment::default);
pub(super) static TENANT: LazyLock<Fragment<TenantEntry>> = LazyLock::new(Fragment::default);

/// One tenant's sections of `proxy.tenants` and `upstream.tenants`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct TenantEntry {
    pub(super) proxy: Option<ProxyTenantConfig>,
    pub(super) upstream: Option<AgentSettings>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct AgentSettings {
    pub(super) auth: AuthConfig,
}

/// Splits a document into its entries, which are not checked yet.
///
/// # Errors
/// Returns an error if anything outside an entry is wrong. A misspelled or empty section would otherwise delete its
/// entries.
pub(crate) fn parse_document(text: &[u8]) -> Result<Edits, String> {
    split(DOCUMENT.parse(text)?, text)
}

/// Splits a document that may be an export into its entries and its revocations. Only an export has the key
/// `revocations`.
pub(crate) fn parse_export(text: &[u8]) -> Result<(Edits, Option<Vec<Revocation>>), String> {
    let mut root = DOCUMENT.parse(text)?;
    let Some(list) = root.as_object_mut().and_then(|root| root.remove("revocations")) else {
        return Ok((split(root, text)?, None));
    };
    let list = serde_json::from_value::<Vec<Revocation>>(list)
        .ok()
        .filter(|list| list.iter().all(Revocation::is_valid));
    let edits = split(root, text)?;
    let list = list.ok_or("revocations: expected the list that `piko export` wrote")?;
    Ok((edits, Some(list)))
}

fn split(root: Value, text: &[u8]) -> Result<Edits, String> {
    let mut root = section(Some(root), "the document")?;
    let mut proxy = section(root.remove("proxy"), "proxy")?;
    let mut upstream = section(root.remove("upstream"), "upstream")?;

    let endpoints = section(proxy.remove("endpoints"), "proxy.endpoints")?;
    let mut entries: BTreeMap<_, _> =
        endpoints.into_iter().map(|(name, entry)| (EntryKey::endpoint(&name), entry)).collect();
    for (id, tenant) in section(proxy.remove("tenants"), "proxy.tenants")? {
        entries.insert(EntryKey::tenant(&id), json!({ "proxy": tenant }));
    }
    add_upstream_tenants(&mut entries, upstream.remove("tenants"), text)?;

    for (prefix, rest) in [("", root), ("proxy.", proxy), ("upstream.", upstream)] {
        if let Some(key) = rest.keys().next() {
            let known = "a document has only proxy.endpoints, proxy.tenants and upstream.tenants";
            return Err(format!("{prefix}{key:.MAX_NAME$}: unknown key; {known}"));
        }
    }
    if let Some(key) = entries.keys().find(|key| !(1..=MAX_NAME).contains(&key.name().len())) {
        return Err(format!("{:.MAX_NAME$}: a name has 1 to {MAX_NAME} bytes", key.as_str()));
    }
    Ok(entries.into_iter().map(|(key, entry)| (key, Some(canonical(entry)))).collect())
}

/// Adds each item of `upstream.tenants` to the entry of its tenant. `text` is the whole document.
fn add_upstream_tenants(
    entries: &mut BTreeMap<EntryKey, Value>,
    list: Option<Value>,
    text: &[u8],
) -> Result<(), String> {
    let is_json = || serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok();
    let tenants = match list {
        None => Vec::new(),
        Some(Value::Array(tenants)) => tenants,
        // Go encodes an empty list as null. Null is refused in YAML, where a truncated file produces it too.
        Some(Value::Null) if is_json() => Vec::new(),
        Some(_) => return Err("upstream.tenants: expected a list; for none, write []".into()),
    };
    for (i, mut tenant) in tenants.into_iter().enumerate() {
        let Some(Value::String(id)) = tenant.as_object_mut().and_then(|tenant| tenant.remove("id")) else {
            return Err(format!("upstream.tenants[{i}].id: is missing"));
        };
        let entry = entries.entry(EntryKey::tenant(&id)).or_default();
        if !entry["upstream"].is_null() {
            return Err(format!("upstream.tenants[{i}].id: {id:.MAX_NAME$} is a duplicate"));
        }
        entry["upstream"] = tenant;
    }
    Ok(())
}

/// Returns the fields of a section, which may be missing but not null.
fn section(value: Option<Value>, key: &str) -> Result<Map<String, Value>, String> {
    match value {
        None => Ok(Map::new()),
        Some(Value::Object(fields)) => Ok(fields),
        Some(_) => Err(format!("{key}: expected keys and values; for none, write {{}}")),
    }
}

/// Adds to each tenant in `edits` the section that only `current` has. A document lists a tenant's `proxy` and
/// `upstream` sections separately, so it may name just one of them.
pub(crate) fn keep_other_sections(edits: &mut Edits, current: &Document) {
    let sections = |json: &str| serde_json::from_str::<Map<String, Value>>(json).unwrap_or_default();
    for (key, json) in edits.iter_mut().filter(|(key, _)| key.is_tenant()) {
        if let Some(json) = json
            && let Some((_, stored)) = current.get(key)
        {
            let mut entry = sections(stored);
            entry.extend(sections(json));
            *json = canonical(entry.into());
        }
    }
}

/// Parses one entry, which is not checked yet.
pub(crate) fn parse_entry(key: &EntryKey, text: &[u8]) -> Result<Edits, String> {
    let entry = if key.is_tenant() { TENANT.parse(text) } else { ENDPOINT.parse(text) };
    Ok([(key.clone(), Some(canonical(entry?)))].into())
}

/// Returns the document in the form that [`parse_document`] reads, with secrets redacted.
pub(crate) fn render(document: &Document) -> Value {
    render_with(document, redacted)
}

/// Returns the document as an export, which has the secrets and an empty list of revocations.
pub(crate) fn export(document: &Document) -> Value {
    let mut export = render_with(document, |json| serde_json::from_str(json).unwrap_or_default());
    export["revocations"] = json!([]);
    export
}

fn render_with(document: &Document, read: fn(&str) -> Value) -> Value {
    let mut endpoints = Map::new();
    let mut clients = Map::new();
    let mut agents = Vec::new();
    for (key, json) in document.entries() {
        let name = key.name().to_owned();
        let mut entry = read(json);
        if !key.is_tenant() {
            endpoints.insert(name, entry);
            continue;
        }
        let mut take = |part| entry.get_mut(part).map(Value::take);
        let proxy = take("proxy");
        let upstream = take("upstream");
        if proxy.is_some() || upstream.is_none() {
            clients.insert(name.clone(), proxy.unwrap_or(json!({})));
        }
        if let Some(Value::Object(settings)) = upstream {
            let id = ("id".to_owned(), Value::from(name));
            agents.push(Value::Object([id].into_iter().chain(settings).collect()));
        }
    }
    json!({ "proxy": { "endpoints": endpoints, "tenants": clients }, "upstream": { "tenants": agents } })
}
