//! Random policies and lists of plugins.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::fields::{EDITED, Edit};

/// An endpoint's name, after its tenant if it has one.
pub(super) type Endpoint = &'static str;

/// Its agent is connected, but its service refuses connections.
pub(super) const DOWN: Endpoint = "down";
/// It has no agent.
pub(super) const GONE: Endpoint = "gone";
pub(super) const DEFAULT_ENDPOINTS: [Endpoint; 6] = ["a", "b", DOWN, "c", GONE, "d"];
pub(super) const ACME_ENDPOINTS: [Endpoint; 3] = ["acme/a", "acme/b", "acme/c"];
pub(super) const PLUGINS: usize = 4;
/// The headers that an auth service may set.
pub(super) const COPIED: [&str; 2] = ["x-user", "x.tenant"];

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) enum Guard {
    #[default]
    None,
    OtherAddresses,
    Password,
    AuthService,
}

/// A rate limit of one request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Limit {
    ByHeader,
    ByEndpoint,
}

/// The route for `/routed`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) target: Option<Endpoint>,
    pub(super) is_public: bool,
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    pub(super) endpoint: Endpoint,
    pub(super) guard: Guard,
    /// What the auth service adds, if that is the guard.
    pub(super) copied: Option<Edit>,
    pub(super) limit: Option<Limit>,
    pub(super) is_internal: bool,
    pub(super) route: Option<Route>,
    /// `headers.request`, with at most one edit for each name.
    pub(super) edits: Vec<Edit>,
}

#[derive(Debug)]
pub(super) struct Plugin {
    /// Endpoints, or `*`.
    pub(super) patterns: Vec<&'static str>,
    /// The built-in `api-key` takes the place of the actor. It has no response hooks, and does not report to the witness.
    pub(super) is_api_key: bool,
}

#[derive(Debug)]
pub(super) struct Config {
    /// Whether `proxy.auth` is set.
    pub(super) needs_token: bool,
    /// The endpoints of the tenant that the requests name.
    pub(super) home: &'static [Endpoint],
    pub(super) policies: Vec<Policy>,
    pub(super) plugins: Vec<Plugin>,
    /// A plugin in `any_of` asks each auth service, in place of `forward_auth`. The same rules hold for both.
    pub(super) asks_plugins: bool,
}

impl Config {
    pub(super) fn generate(rng: &mut StdRng, needs_token: bool) -> Config {
        let home: &[Endpoint] = if rng.random_bool(0.2) { &ACME_ENDPOINTS } else { &DEFAULT_ENDPOINTS };
        let limit = if rng.random_bool(0.15) { Limit::ByEndpoint } else { Limit::ByHeader };
        let mut policies = Vec::new();
        for endpoints in [&DEFAULT_ENDPOINTS[..], &ACME_ENDPOINTS] {
            for (at, endpoint) in endpoints.iter().enumerate() {
                let mut policy = Policy::generate(rng, endpoint, limit);
                policy.is_internal = at > 0 && rng.random_bool(0.2);
                // A route leads only to a later endpoint, since a loop is invalid.
                policy.add_route(rng, &endpoints[at + 1..], needs_token);
                policies.push(policy);
            }
        }
        let mut plugins = Vec::from_iter((0..PLUGINS).map(|_| Plugin::generate(rng, home)));
        plugins[rng.random_range(0..PLUGINS)].is_api_key = rng.random_bool(0.3);
        Config { needs_token, home, policies, plugins, asks_plugins: false }
    }

    /// No policies, and actors that match every endpoint.
    pub(super) fn plain(needs_token: bool) -> Config {
        let plugins = (0..PLUGINS).map(|_| Plugin { patterns: vec!["*"], is_api_key: false }).collect();
        Config { needs_token, home: &DEFAULT_ENDPOINTS, policies: Vec::new(), plugins, asks_plugins: false }
    }

    pub(super) fn policy(&self, endpoint: &str) -> &Policy {
        self.policies.iter().find(|policy| policy.endpoint == endpoint).unwrap()
    }

    pub(super) fn matches(&self, plugin: usize, endpoint: &str) -> bool {
        self.plugins[plugin].patterns.iter().any(|pattern| *pattern == "*" || *pattern == endpoint)
    }

    pub(super) fn limits_by_endpoint(&self) -> bool {
        self.policies.iter().any(|policy| policy.limit == Some(Limit::ByEndpoint))
    }
}

impl Policy {
    fn generate(rng: &mut StdRng, endpoint: Endpoint, limit: Limit) -> Policy {
        let mut policy = Policy { endpoint, ..Policy::default() };
        policy.guard = match rng.random_range(0..20) {
            0 => Guard::OtherAddresses,
            1..=3 => Guard::Password,
            4..=7 => Guard::AuthService,
            _ => Guard::None,
        };
        if policy.guard == Guard::AuthService {
            let name = *[COPIED[0], COPIED[0], COPIED[1]].choose(rng).unwrap();
            policy.copied = Some(Edit::set(name, copied_value(endpoint)));
        }
        if rng.random_bool(0.3) {
            policy.limit = Some(limit);
        }
        for _ in 0..rng.random_range(0..3) {
            let name = *EDITED.choose(rng).unwrap();
            if policy.edits.iter().all(|edit| edit.name != name) {
                policy.edits.push(Edit::generate(rng, endpoint, name));
            }
        }
        policy
    }

    fn add_route(&mut self, rng: &mut StdRng, targets: &[Endpoint], needs_token: bool) {
        let is_public = (needs_token || self.has_any_of()) && rng.random_bool(0.15);
        let target = if rng.random_bool(0.35) { targets.choose(rng).copied() } else { None };
        if is_public || target.is_some() {
            self.route = Some(Route { target, is_public });
        }
    }

    pub(super) fn has_any_of(&self) -> bool {
        matches!(self.guard, Guard::Password | Guard::AuthService)
    }
}

impl Plugin {
    fn generate(rng: &mut StdRng, home: &[Endpoint]) -> Plugin {
        let patterns = match rng.random_range(0..10) {
            0..=2 => vec!["*"],
            3..=5 => vec![home[0]],
            6..=8 => vec![*home.choose(rng).unwrap()],
            _ => home.sample(rng, 2).copied().collect(),
        };
        Plugin { patterns, is_api_key: false }
    }
}

/// Whether the actor at this position has the `token` grant.
pub(super) fn may_read_token(plugin: usize) -> bool {
    plugin != 1
}

/// The value that the auth service of an endpoint adds.
pub(super) fn copied_value(endpoint: &str) -> String {
    format!("copied-for-{endpoint}")
}

pub(super) fn tenant_of(endpoint: &str) -> Option<&str> {
    Some(endpoint.split_once('/')?.0)
}

pub(super) fn name_of(endpoint: Endpoint) -> &'static str {
    endpoint.trim_start_matches("acme/")
}
