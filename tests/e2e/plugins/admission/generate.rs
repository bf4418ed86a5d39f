//! Random configurations and requests.

use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::site::{ENDPOINTS, PASSWORD, Site, copied_header, secret_of};
use crate::tokens::{KEY, bearer};

/// The client's value for every header that a guard may set.
pub(super) const FORGED: &str = "forged";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Guard {
    None,
    OtherAddresses,
    Password,
    AuthService,
    /// One request for each value of `x-id`.
    RateLimit,
}

#[derive(Debug)]
pub(super) struct Policy {
    pub(super) guard: Guard,
    pub(super) is_internal: bool,
    /// The header in which the service gets its key.
    pub(super) key_header: Option<String>,
    /// Where `/routed` goes.
    pub(super) route: Option<&'static str>,
}

#[derive(Debug)]
pub(super) struct Config {
    pub(super) needs_token: bool,
    /// In the order of [`ENDPOINTS`].
    policies: Vec<Policy>,
    /// The pattern of each plugin.
    pub(super) plugins: Vec<&'static str>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Role {
    Allow,
    Deny,
    Respond,
    Route(&'static str),
    EditPath,
    /// Sets this header to the plugin's own key.
    Sign(String),
    Fallbacks([&'static str; 2]),
    /// Sends its retries here.
    Retry(&'static str),
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: String,
    pub(super) node: usize,
    pub(super) endpoint: &'static str,
    pub(super) path: &'static str,
    /// The endpoints that the token permits.
    pub(super) permitted: Vec<&'static str>,
    pub(super) has_password: bool,
    /// The endpoints whose auth service allows it.
    pub(super) passes: Vec<&'static str>,
    pub(super) failing: Vec<&'static str>,
    /// One for each plugin.
    pub(super) roles: Vec<Role>,
}

pub(super) fn tenant_of(endpoint: &str) -> Option<&str> {
    Some(endpoint.split_once('/')?.0)
}

fn name_of(endpoint: &str) -> &str {
    endpoint.trim_start_matches("acme/")
}

fn subset(rng: &mut StdRng, share: f64) -> Vec<&'static str> {
    ENDPOINTS.into_iter().filter(|_| rng.random_bool(share)).collect()
}

impl Config {
    pub(super) fn generate(rng: &mut StdRng) -> Config {
        let policies = ENDPOINTS.iter().enumerate().map(|(at, endpoint)| {
            let guards = [Guard::OtherAddresses, Guard::Password, Guard::AuthService, Guard::RateLimit];
            let headers = ["authorization".to_owned(), format!("x-key-{at}")];
            // Only to a later endpoint, since a loop is invalid.
            let later = ENDPOINTS.get(at + 1).filter(|next| tenant_of(next) == tenant_of(endpoint));
            Policy {
                guard: *guards.choose(rng).filter(|_| rng.random_bool(0.6)).unwrap_or(&Guard::None),
                is_internal: at > 0 && rng.random_bool(0.2),
                key_header: headers.choose(rng).filter(|_| rng.random_bool(0.4)).cloned(),
                route: later.filter(|_| rng.random_bool(0.5)).copied(),
            }
        });
        let (policies, patterns) =
            (policies.collect(), ["*", "*", "a", "a", "b", "c", "d", "acme/*", "acme/a"]);
        let plugins = (0..4).map(|_| *patterns.choose(rng).unwrap()).collect();
        Config { needs_token: rng.random_bool(0.5), policies, plugins }
    }

    pub(super) fn policy(&self, endpoint: &str) -> &Policy {
        &self.policies[ENDPOINTS.iter().position(|known| *known == endpoint).unwrap()]
    }

    pub(super) fn matches(&self, plugin: usize, endpoint: &str) -> bool {
        let pattern = self.plugins[plugin];
        pattern.strip_suffix('*').map_or(pattern == endpoint, |prefix| endpoint.starts_with(prefix))
    }

    /// The `proxy` section.
    pub(super) fn proxy(&self, site: &Site) -> Value {
        let mut proxy = json!({ "endpoints": {} });
        if self.needs_token {
            proxy["auth"] = json!({ "hmac_secret_key": KEY });
        }
        for (endpoint, policy) in ENDPOINTS.into_iter().zip(&self.policies) {
            let mut entry = match policy.guard {
                Guard::None => json!({}),
                Guard::OtherAddresses => json!({ "access": { "allow_ips": ["192.0.2.0/24"] } }),
                Guard::Password => json!({ "access": site.basic_auth() }),
                Guard::AuthService => json!({ "access": site.forward_auth(endpoint) }),
                Guard::RateLimit => {
                    json!({ "rate_limit": { "requests": 1, "per": "1h", "by": { "header": "x-id" } } })
                }
            };
            entry["internal"] = json!(policy.is_internal);
            if let Some(name) = &policy.key_header {
                entry["headers"] = json!({ "request": { "set": { name: secret_of(endpoint) } } });
            }
            if let Some(target) = policy.route {
                entry["routes"] = json!([{ "path": "/routed", "endpoint": name_of(target) }]);
            }
            proxy["endpoints"][endpoint] = entry;
        }
        proxy
    }
}

impl Request {
    pub(super) fn generate(rng: &mut StdRng, config: &Config, id: String) -> Request {
        // Only a token selects a tenant.
        let endpoint =
            *["a", "a", "b", "c", "acme/a"][..4 + usize::from(config.needs_token)].choose(rng).unwrap();
        let targets = if tenant_of(endpoint).is_some() { &ENDPOINTS[4..] } else { &ENDPOINTS };
        let roles = (0..config.plugins.len()).map(|at| {
            let [first, second] = [(); 2].map(|()| *targets.choose(rng).unwrap());
            match rng.random_range(0..16) {
                0 => Role::Deny,
                1 => Role::Respond,
                2..=4 => Role::Route(first),
                5 => Role::EditPath,
                6 | 7 => Role::Sign("authorization".to_owned()),
                8 => Role::Sign(format!("x-p{at}-key")),
                9..=11 => Role::Fallbacks([first, second]),
                12..=14 => Role::Retry(first),
                _ => Role::Allow,
            }
        });
        let (roles, mut permitted) = (roles.collect(), subset(rng, 0.8));
        // A token lists names, which it permits in each of its tenants.
        permitted = ENDPOINTS.into_iter().filter(|endpoint| permitted.contains(&name_of(endpoint))).collect();
        Request {
            id,
            node: rng.random_range(0..2),
            endpoint,
            path: if rng.random_bool(0.3) { "/routed" } else { "/direct" },
            permitted,
            has_password: rng.random_bool(0.8),
            passes: subset(rng, 0.8),
            failing: subset(rng, 0.5),
            roles,
        }
    }

    pub(super) fn headers(&self, config: &Config) -> Vec<(String, String)> {
        let mut headers = vec![
            ("x-piko-endpoint".to_owned(), name_of(self.endpoint).to_owned()),
            ("x-id".to_owned(), self.id.clone()),
            ("x-pass".to_owned(), self.passes.join(",")),
            ("x-fail".to_owned(), self.failing.join(",")),
        ];
        if config.needs_token {
            let names = Vec::from_iter(self.permitted.iter().map(|name| name_of(name)).chain(["unused"]));
            let claims = match tenant_of(self.endpoint) {
                Some(tenant) => json!({ "endpoints": names, "tenant": tenant }),
                None => json!({ "endpoints": names, "tenants": ["acme"] }),
            };
            headers.push(("x-piko-authorization".to_owned(), bearer(json!({ "piko": claims }))));
        }
        headers.extend(self.has_password.then(|| ("authorization".to_owned(), PASSWORD.to_owned())));
        for (at, endpoint) in ENDPOINTS.into_iter().enumerate() {
            let names = [format!("x-key-{at}"), format!("x-p{at}-key"), copied_header(endpoint)];
            headers.extend(names.map(|name| (name, FORGED.to_owned())));
        }
        for (at, role) in self.roles.iter().enumerate() {
            let script = match role {
                Role::Allow => "allow".to_owned(),
                Role::Deny => "deny".to_owned(),
                Role::Respond => "respond".to_owned(),
                Role::Route(target) => format!("set-endpoint {target}"),
                Role::EditPath => "append-path /more".to_owned(),
                Role::Sign(name) => format!("set-header {name} {}", secret_of(&format!("p{at}"))),
                Role::Fallbacks(targets) => format!("set-fallbacks {}", targets.join(",")),
                Role::Retry(target) => {
                    headers.push((format!("x-p{at}-retry"), "with-body".to_owned()));
                    format!("allow | set-endpoint {target}")
                }
            };
            headers.push((format!("x-p{at}"), script));
        }
        headers
    }
}
