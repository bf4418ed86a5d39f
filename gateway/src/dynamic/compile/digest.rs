//! A digest of everything that decides who reaches an endpoint. Nodes whose digests differ have drifted apart.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use ring::digest::{Context, SHA256, digest};
use ring::hmac;
use serde_json::json;

use crate::config::{AuthMethodConfig, Config, EndpointConfig};
use crate::dynamic::document::Document;

/// The part of the digest that changes only with a reload.
pub(super) struct FileDigest {
    /// The hashes of password and CA files as they were loaded. They stand in for the paths, which may differ between
    /// nodes.
    contents: HashMap<PathBuf, String>,
    computed: OnceLock<Vec<u8>>,
}

impl FileDigest {
    pub(super) fn read(file: &Config) -> FileDigest {
        let mut contents = HashMap::new();
        for path in file.proxy.endpoints.values().flat_map(EndpointConfig::auth_methods).filter_map(path_of) {
            contents.entry(path.clone()).or_insert_with(|| hash_contents(path));
        }
        FileDigest { contents, computed: OnceLock::new() }
    }

    /// Returns the digest of the file together with a document. It has 48 bits, which a metric holds exactly. Secrets
    /// are included only with a `key` from the cluster secret, so that the digest cannot confirm a guess.
    pub(super) fn with(&self, file: &Config, document: Option<&Document>, key: Option<&[u8; 32]>) -> u64 {
        let of_file = self.computed.get_or_init(|| self.of_file(file, key.is_some()));
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.unwrap_or(&[0; 32]));
        let of_document = document.map(of_document).unwrap_or_default();
        let tag = hmac::sign(&key, &[&of_file[..], &of_document[..]].concat());
        truncate(tag.as_ref())
    }

    /// Returns `proxy.endpoints` with the path of each password and CA file replaced by the hash of its contents.
    fn endpoints_without_paths(&self, file: &Config) -> BTreeMap<String, EndpointConfig> {
        let mut endpoints = file.proxy.endpoints.clone();
        let methods =
            endpoints.values_mut().filter_map(|entry| entry.access.as_mut()?.any_of.as_mut()).flatten();
        for AuthMethodConfig { basic_auth, client_cert, .. } in methods {
            let paths = basic_auth.iter_mut().map(|method| &mut method.file);
            for path in paths.chain(client_cert.iter_mut().map(|method| &mut method.ca_file)) {
                *path = self.contents.get(path).cloned().unwrap_or_default().into();
            }
        }
        endpoints
    }

    fn of_file(&self, file: &Config, with_secrets: bool) -> Vec<u8> {
        let Config { proxy, upstream, dynamic, .. } = file;
        let endpoints = self.endpoints_without_paths(file);
        let agents: BTreeMap<_, _> =
            upstream.tenants.iter().map(|tenant| (&tenant.id, &tenant.auth)).collect();
        let tenants = proxy.tenants.values().map(|tenant| &tenant.auth).chain(agents.values().copied());
        let keys = [&proxy.auth, &upstream.auth].into_iter().chain(tenants);
        let secrets =
            if with_secrets { keys.map(|auth| auth.hmac_secret_key.expose()).collect() } else { Vec::new() };
        let plugins = file.plugins.iter();
        let plugins = plugins.map(|plugin| {
            json!([plugin.name, plugin.sha256, plugin.endpoints, plugin.on_error, plugin.config])
        });

        let mut all = json!([
            [endpoints],
            [proxy.auth, proxy.tenants, proxy.logins, upstream.auth, agents],
            [proxy.domains, proxy.trusted_proxies, proxy.anonymous_forward],
            [dynamic.required, dynamic.allowed_urls, dynamic.allowed_endpoints],
            secrets,
            plugins.collect::<Vec<_>>(),
        ]);
        // These keys are included only if they are set, so that most digests equal those of release 0.4.0.
        if proxy.port_hosts || proxy.ports.range().is_some() {
            all = json!([all, proxy.port_hosts, proxy.ports.range()]);
        }
        // Unset keys are left out, so that a later version's new keys do not change the digest of most files.
        prune(&mut all);
        all.sort_all_objects();
        digest(&SHA256, all.to_string().as_bytes()).as_ref().to_vec()
    }
}

/// Hashes a regular file. Anything else counts as empty, because a pipe can be read only once, by the policy.
fn hash_contents(path: &Path) -> String {
    let contents = if path.is_file() { std::fs::read(path).unwrap_or_default() } else { Vec::new() };
    hex::encode(digest(&SHA256, &contents))
}

/// Removes every field that is null, at any depth.
fn prune(value: &mut serde_json::Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
        for field in fields.values_mut() {
            prune(field);
        }
    }
    if let Some(items) = value.as_array_mut() {
        for item in items {
            prune(item);
        }
    }
}

fn path_of(method: &AuthMethodConfig) -> Option<&PathBuf> {
    method
        .basic_auth
        .as_ref()
        .map(|method| &method.file)
        .or(method.client_cert.as_ref().map(|method| &method.ca_file))
}

/// Hashes the entries of a document, without their revisions.
pub(super) fn of_document(document: &Document) -> Vec<u8> {
    let mut hash = Context::new(&SHA256);
    for (key, json) in document.entries() {
        for part in [key.as_str(), "\0", json, "\0"] {
            hash.update(part.as_bytes());
        }
    }
    hash.finish().as_ref().to_vec()
}

/// Returns the first 48 bits of a hash.
pub(super) fn truncate(hash: &[u8]) -> u64 {
    hash.iter().take(6).fold(0, |number, byte| number << 8 | u64::from(*byte))
}
