//! Settings that an unchanged deployment of Piko in Go may need (docs/guides/migrate-from-piko.md).
//!
//! Whether it does depends on tokens and clients, which the file does not show. Most of them also widen access, so
//! they are reported and never written.

use serde_yaml::Value;

use crate::empty::AUTH_KEYS;
use crate::input::yaml;
use crate::{expand, keys};

/// The base64 of the algorithm identifier that starts every P-521 public key (RFC 5480, section 2.1.1).
const P521_PREFIX: &str = "MIGbMBAGByqGSM49AgEGBSuBBAAj";

/// Defaults that are stricter than in Piko, whatever the file contains.
const STRICTER_DEFAULTS: [(&str, &str); 3] = [
    ("proxy.http.underscore_headers", "set to pass if services read request headers with _ in the name"),
    (
        "proxy.trusted_proxies",
        "list load balancers that have public addresses, or their X-Forwarded-For is replaced",
    ),
    (
        "admin.allowed_hosts",
        "list the DNS names, such as piko.example.com, by which the admin port is reached",
    ),
];

/// Returns one line per setting that a node's file leaves open, starting with the key.
pub(crate) fn for_server(root: &Value) -> Vec<String> {
    let mut advice = Advice { root, lines: Vec::new() };
    let tenants = keys::lookup(root, "upstream.tenants").and_then(Value::as_sequence).map_or(0, Vec::len);
    // With tenants, only their keys verify agents.
    if tenants == 0 {
        advice.endpoint_tokens("upstream.auth");
    }
    for index in 0..tenants {
        advice.tenant(&format!("upstream.tenants[{index}]"));
    }
    advice.endpoint_tokens("proxy.auth");
    if advice.has_key("proxy.auth") {
        advice.unless_set(
            "proxy.auth.forward_authorization",
            "set to true if services read the client's token",
        );
    }
    advice.key_strength("admin.auth");
    advice.cluster_secret();
    advice.protocol();
    for (key, message) in STRICTER_DEFAULTS {
        advice.unless_set(key, message);
    }
    advice.lines
}

struct Advice<'r> {
    root: &'r Value,
    lines: Vec<String>,
}

impl Advice<'_> {
    fn endpoint_tokens(&mut self, auth: &str) {
        if self.has_key(auth) {
            let message =
                "set to true if tokens have no piko.endpoints claim; otherwise they permit no endpoint";
            self.unless_set(&format!("{auth}.allow_all_endpoints"), message);
        }
        self.key_strength(auth);
    }

    /// Covers the keys that validation cannot see. It reports weak keys that are written in the file.
    fn key_strength(&mut self, auth: &str) {
        let root = self.root;
        let is_reference =
            |name: &str| keys::lookup(root, &keys::below(auth, name)).is_some_and(expand::is_in);
        let weakness = if is_reference("hmac_secret_key") {
            Some("the HMAC secret has fewer than 32 bytes")
        } else if is_reference("rsa_public_key") || self.text(&format!("{auth}.jwks.endpoint")).is_some() {
            Some("an RSA key has fewer than 2048 bits")
        } else {
            None
        };
        if let Some(weakness) = weakness {
            self.unless_set(&format!("{auth}.allow_weak_keys"), &format!("set to true if {weakness}"));
        }
        let ecdsa = format!("{auth}.ecdsa_public_key");
        if self.text(&ecdsa).is_some_and(|pem| pem.contains(P521_PREFIX)) {
            self.lines.push(format!(
                "{ecdsa}: ES512 (P-521) is not supported; reissue the tokens with another key"
            ));
        }
    }

    fn tenant(&mut self, tenant: &str) {
        self.endpoint_tokens(&format!("{tenant}.auth"));
        let Some(id) = self.text(&format!("{tenant}.id")) else { return };
        // An ID may contain dots, so it cannot be part of a path.
        let clients = &self.root["proxy"]["tenants"][id.as_str()];
        if clients["domains"].is_null() {
            self.lines.push(format!(
                "proxy.tenants.{id}.domains: list the domains that this tenant's clients use; tenants do not share \
                 endpoint names"
            ));
        }
        if clients["auth"].is_null() && self.has_key("proxy.auth") {
            self.lines.push(format!(
                "proxy.tenants.{id}.auth: repeat proxy.auth here if clients' tokens have no piko.tenant claim"
            ));
        }
    }

    fn cluster_secret(&mut self) {
        if self.text("cluster.secret").is_none()
            && self.text("cluster.insecure").is_none_or(|set| set == "false")
        {
            let message = "set on every node, and open port 8004 between them, unless all run on one machine";
            self.unless_set("cluster.secret_file", message);
        }
    }

    /// Without policies or plugins, a Go agent serves both HTTP and TCP, as in Piko.
    fn protocol(&mut self) {
        let root = self.root;
        let endpoints = || root["proxy"]["endpoints"].as_mapping().into_iter().flatten();
        let mut names: Vec<String> = endpoints()
            .filter(|(_, endpoint)| endpoint["protocol"].is_null())
            .filter_map(|(name, _)| yaml::scalar_text(name))
            .collect();
        if endpoints().next().is_none() && root["plugins"].as_sequence().is_some_and(|all| !all.is_empty()) {
            names.push("NAME".to_owned());
        }
        self.lines.extend(names.iter().map(|name| {
            format!(
                "proxy.endpoints.{name}.protocol: set to tcp if Go agents serve TCP there; HTTP policies and plugins \
                 otherwise refuse TCP clients"
            )
        }));
    }

    fn unless_set(&mut self, key: &str, message: &str) {
        if keys::lookup(self.root, key).is_none_or(|value| value.is_null() || value.as_str() == Some("")) {
            self.lines.push(format!("{key}: {message}"));
        }
    }

    /// Whether the `auth` section requires tokens.
    fn has_key(&self, auth: &str) -> bool {
        AUTH_KEYS.iter().any(|name| self.text(&keys::below(auth, name)).is_some())
    }

    /// A scalar, unless it is missing or empty.
    fn text(&self, key: &str) -> Option<String> {
        let value = keys::lookup(self.root, key).filter(|value| !value.is_null())?;
        yaml::scalar_text(value).filter(|text| !text.is_empty())
    }
}
