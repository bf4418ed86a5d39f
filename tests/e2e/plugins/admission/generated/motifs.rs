//! Arrangements for the rules that need more coincidences than a random search finds. The rest stays random.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::config::{Config, Endpoint, Guard, Plugin, Policy, Route, copied_value, name_of};
use super::fields::{Edit, client_value};
use super::request::Request;
use super::rule::Rule;
use super::script::{Call, Retry, Script, Verdict};

struct Stage<'a> {
    config: &'a mut Config,
    request: &'a mut Request,
    /// The endpoint that the client names.
    first: Endpoint,
    second: Endpoint,
    third: Endpoint,
}

pub(super) fn arrange(rng: &mut StdRng, target: Rule, config: &mut Config, request: &mut Request) {
    let others = Vec::from_iter(config.home[1..].sample(rng, 2).copied());
    let mut stage = Stage { first: config.home[0], second: others[0], third: others[1], config, request };
    match target {
        Rule::EarlierGrantPassedOn => stage.route_from_an_open_site(rng),
        Rule::RetrierGivesKeyAway => stage.retry_at_a_fallback(rng),
        Rule::SkippedPluginForgotten | Rule::SkippedPolicyForgotten => stage.skip_a_fallback(),
        Rule::CopiedValueDisplaced => stage.set_a_copied_header(rng),
        Rule::SpellingTakenForPlugins => stage.repeat_the_clients_spelling(rng),
        _ => {}
    }
}

impl Stage<'_> {
    /// An open site has a route to an endpoint that needs a token, whose router chooses an internal endpoint.
    fn route_from_an_open_site(&mut self, rng: &mut StdRng) {
        let Stage { first, second, third, .. } = *self;
        self.request.endpoint = first;
        self.request.is_routed = true;
        let is_public = !self.policy(first).has_any_of();
        self.policy(first).route = Some(Route { target: Some(second), is_public });
        self.policy(third).is_internal = true;
        self.actor(1, second).call.target = Some(third);
        if let Some(token) = &mut self.request.token {
            token.names.retain(|name| *name != name_of(third));
            if rng.random_bool(0.5) {
                token.names.retain(|name| *name != name_of(second));
            }
        }
    }

    /// A plugin of the first endpoint adds a key, and retries when the fallback responds with 401.
    fn retry_at_a_fallback(&mut self, rng: &mut StdRng) {
        self.fall_back_to(&[self.second]);
        self.request.failures.insert(0, (self.second, 401));
        let name = ["authorization", "x-api-key"].choose(rng).unwrap();
        let mut sign = || Call { edits: vec![Edit::generate(rng, "p2", name)], ..Call::default() };
        let signer = self.actor(2, self.first);
        signer.call = sign();
        signer.retry = Some(Retry { statuses: &[401], limit: 1, call: sign() });
    }

    /// The last plugin of a fallback denies it, after the others have made their edits.
    fn skip_a_fallback(&mut self) {
        self.fall_back_to(&[self.second, self.third]);
        self.actor(2, self.second);
        self.actor(3, self.second).call.verdict = Verdict::Deny;
    }

    /// A plugin of the first endpoint sets the header that the fallback's auth service sets.
    fn set_a_copied_header(&mut self, rng: &mut StdRng) {
        let second = self.second;
        self.fall_back_to(&[second]);
        self.policy(second).guard = Guard::AuthService;
        self.policy(second).copied = Some(Edit::set("x-user", copied_value(second)));
        self.actor(2, self.first).call.edits = vec![Edit::generate(rng, "p2", "x-user")];
    }

    /// A plugin sets a header to the client's own value. After its retry, it sets only another spelling.
    fn repeat_the_clients_spelling(&mut self, rng: &mut StdRng) {
        self.start_with_a_failure();
        let target = Some(self.second);
        let call = Call { edits: vec![Edit::generate(rng, "p1", "x-tenant")], target, ..Call::default() };
        let retrier = self.actor(1, "*");
        retrier.call.edits = vec![Edit::set("x.tenant", client_value("x.tenant").to_owned())];
        retrier.retry = Some(Retry { statuses: &[503], limit: 1, call });
    }

    fn fall_back_to(&mut self, fallbacks: &[Endpoint]) {
        self.start_with_a_failure();
        self.actor(0, self.first).call.fallbacks = fallbacks.to_vec();
    }

    /// The first service fails, and no plugin tries another yet.
    fn start_with_a_failure(&mut self) {
        self.request.endpoint = self.first;
        self.request.failures.insert(0, (self.first, 503));
        for script in &mut self.request.scripts {
            script.call.fallbacks.clear();
            script.retry = None;
        }
    }

    fn policy(&mut self, endpoint: Endpoint) -> &mut Policy {
        self.config.policies.iter_mut().find(|policy| policy.endpoint == endpoint).unwrap()
    }

    /// Makes the plugin an actor for this pattern, and returns its script.
    fn actor(&mut self, plugin: usize, pattern: &'static str) -> &mut Script {
        self.config.plugins[plugin] = Plugin { patterns: vec![pattern], is_api_key: false };
        &mut self.request.scripts[plugin]
    }
}
