//! Random requests, which also decide how the services and auth services respond.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::json;

use super::config::{ACME_ENDPOINTS, Config, DEFAULT_ENDPOINTS, DOWN, Endpoint, GONE, name_of, tenant_of};
use super::fields::{CLIENT_HEADERS, GATE_KEY, PASSWORD};
use super::script::{self, Script};
use crate::tokens::bearer;

/// The subject of every token.
pub(super) const SUBJECT: &str = "subject-of-the-token";
/// The client's value for the identity headers.
pub(super) const FORGED_USER: &str = "forged-user";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Holder {
    Default,
    /// The default tenant, with permission to act for `acme`.
    DefaultAndAcme,
    Acme,
    /// A tenant without endpoints, under the same `proxy.auth`.
    Other,
}

#[derive(Debug, Clone)]
pub(super) struct Token {
    pub(super) holder: Holder,
    /// The names that it permits, in each tenant that it may act for.
    pub(super) names: Vec<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Body {
    None,
    Short,
    WithTrailers,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) endpoint: Endpoint,
    /// Whether the path is the one that routes match.
    pub(super) is_routed: bool,
    pub(super) token: Option<Token>,
    pub(super) has_password: bool,
    /// Whether it has the key that `api-key` checks.
    pub(super) has_gate_key: bool,
    /// The endpoints whose auth service denies the request.
    pub(super) denied_by: Vec<Endpoint>,
    /// The services that do not respond with 200.
    pub(super) failures: Vec<(Endpoint, u16)>,
    pub(super) scripts: Vec<Script>,
    pub(super) body: Body,
    pub(super) is_http2: bool,
    pub(super) is_grpc: bool,
}

impl Token {
    fn generate(rng: &mut StdRng, endpoint: Endpoint) -> Token {
        let holders: &[Holder] = match tenant_of(endpoint) {
            None => &[Holder::Default, Holder::DefaultAndAcme, Holder::DefaultAndAcme],
            Some(_) => &[
                Holder::Acme,
                Holder::Acme,
                Holder::Acme,
                Holder::DefaultAndAcme,
                Holder::Other,
                Holder::Default,
            ],
        };
        let share = *[0.5, 0.8, 1.0].choose(rng).unwrap();
        Token { holder: *holders.choose(rng).unwrap(), names: subset(rng, &DEFAULT_ENDPOINTS, share) }
    }

    pub(super) fn acts_for_tenant_of(&self, endpoint: Endpoint) -> bool {
        match tenant_of(endpoint) {
            None => matches!(self.holder, Holder::Default | Holder::DefaultAndAcme),
            Some(_) => matches!(self.holder, Holder::Acme | Holder::DefaultAndAcme),
        }
    }

    fn bearer(&self) -> String {
        // An empty list would permit every endpoint.
        let mut grant = json!({ "endpoints": ([&self.names[..], &["unused"]].concat()) });
        match self.holder {
            Holder::Default => {}
            Holder::DefaultAndAcme => grant["tenants"] = json!(["acme"]),
            Holder::Acme => grant["tenant"] = json!("acme"),
            Holder::Other => grant["tenant"] = json!("other"),
        }
        bearer(json!({ "sub": SUBJECT, "piko": grant }))
    }
}

impl Request {
    pub(super) fn generate(rng: &mut StdRng, config: &Config) -> Request {
        let endpoint = if rng.random_bool(0.65) { config.home[0] } else { config.home.choose(rng).unwrap() };
        let has_token = config.needs_token && rng.random_bool(0.93);
        let failing = subset(rng, config.home, 0.6);
        Request {
            endpoint,
            is_routed: rng.random_bool(0.4),
            token: has_token.then(|| Token::generate(rng, endpoint)),
            has_password: rng.random_bool(0.85),
            has_gate_key: true,
            denied_by: subset(rng, config.home, 0.15),
            failures: failing.into_iter().map(|name| (name, *[503, 503, 401].choose(rng).unwrap())).collect(),
            scripts: script::generate(rng, config),
            body: *[Body::None, Body::Short, Body::WithTrailers].choose(rng).unwrap(),
            is_http2: rng.random_bool(0.3),
            is_grpc: false,
        }
    }

    /// A request with every credential, which the plugins leave alone.
    pub(super) fn direct(endpoint: Endpoint, needs_token: bool) -> Request {
        let token = Token { holder: Holder::DefaultAndAcme, names: DEFAULT_ENDPOINTS.to_vec() };
        Request {
            endpoint,
            is_routed: false,
            token: needs_token.then_some(token),
            has_password: true,
            has_gate_key: true,
            denied_by: Vec::new(),
            failures: Vec::new(),
            scripts: Vec::new(),
            body: Body::None,
            is_http2: false,
            is_grpc: false,
        }
    }

    /// Whether the token itself permits the endpoint.
    pub(super) fn permits(&self, endpoint: Endpoint) -> bool {
        let permits =
            |token: &Token| token.acts_for_tenant_of(endpoint) && token.names.contains(&name_of(endpoint));
        self.token.as_ref().is_some_and(permits)
    }

    /// The status that an attempt at the endpoint ends with.
    pub(super) fn status_at(&self, endpoint: Endpoint) -> u16 {
        if [DOWN, GONE].contains(&endpoint) {
            return 502;
        }
        self.failures.iter().find(|(failing, _)| *failing == endpoint).map_or(200, |(_, status)| *status)
    }

    /// A domain selects the tenant, so that any token can name any tenant's endpoint.
    pub(super) fn url(&self) -> String {
        let domain = if ACME_ENDPOINTS.contains(&self.endpoint) { "acme.test" } else { "example.test" };
        let path = if self.is_routed { "routed" } else { "direct" };
        format!("http://{}.{domain}/{path}?page=1", name_of(self.endpoint))
    }

    pub(super) fn headers(&self) -> Vec<(String, String)> {
        let mut headers = Vec::new();
        let mut add = |name: &str, value: &str| headers.push((name.to_owned(), value.to_owned()));
        for (name, value) in CLIENT_HEADERS {
            if name != GATE_KEY || self.has_gate_key {
                add(name, value);
            }
        }
        add("x-piko-auth-user", FORGED_USER);
        add("x.piko.auth.user", FORGED_USER);
        add("content-type", if self.is_grpc { "application/grpc" } else { "application/octet-stream" });
        if let Some(token) = &self.token {
            add("x-piko-authorization", &token.bearer());
        }
        if self.has_password {
            add("authorization", PASSWORD);
        }
        let failures = self.failures.iter().map(|(endpoint, status)| format!("{endpoint}={status}"));
        add("x-fail", &Vec::from_iter(failures).join(","));
        add("x-deny", &self.denied_by.join(","));
        for (plugin, script) in self.scripts.iter().enumerate() {
            headers.extend(script.headers(plugin));
        }
        headers
    }
}

fn subset(rng: &mut StdRng, endpoints: &[Endpoint], share: f64) -> Vec<Endpoint> {
    let mut chosen = Vec::new();
    for endpoint in endpoints {
        if rng.random_bool(share) {
            chosen.push(*endpoint);
        }
    }
    chosen
}
