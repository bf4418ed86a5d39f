//! The four rules of admission (docs/internals/request.md), checked on generated requests through real nodes.
//!
//! `ADMISSION_SEEDS=FIRST..END` runs other seeds.

use std::collections::BTreeMap;

use piko_test_support::client::HttpResponse;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::generate::{Config, FORGED, Guard, Request, Role, tenant_of};
use super::site::{ENDPOINTS, Event, PASSWORD, Party, Site, secret_of};

const REQUESTS_PER_SEED: usize = 40;

/// One request, and what it has caused.
struct Run<'a> {
    config: &'a Config,
    request: &'a Request,
    response: &'a HttpResponse,
    events: &'a [Event],
}

/// The rule that is broken, and how.
type Violation = (&'static str, String);

impl Run<'_> {
    fn plugin(event: &Event) -> Option<usize> {
        if let Party::Plugin(name) = &event.party { name[1..].parse().ok() } else { None }
    }

    fn services(events: &[Event]) -> impl Iterator<Item = &Event> {
        events.iter().filter(|event| event.party == Party::Service)
    }

    /// The endpoint, and those that its routes lead to.
    fn routed<'e>(&self, endpoint: &'e str) -> impl Iterator<Item = &'e str> {
        let is_routed = self.request.path == "/routed";
        std::iter::successors(Some(endpoint), move |from| {
            self.config.policy(from).route.filter(|_| is_routed)
        })
    }

    /// The endpoints that the client and the routers among these events have chosen.
    fn chosen<'e>(&'e self, events: &[Event]) -> Vec<&'e str> {
        let routes = events.iter().filter_map(|event| match self.request.roles[Run::plugin(event)?] {
            Role::Route(target) => Some(target),
            _ => None,
        });
        routes.chain([self.request.endpoint]).flat_map(|endpoint| self.routed(endpoint)).collect()
    }

    fn policy_allows(&self, endpoint: &str) -> bool {
        match self.config.policy(endpoint).guard {
            Guard::None | Guard::RateLimit => true,
            Guard::OtherAddresses => false,
            Guard::Password => self.request.has_password,
            Guard::AuthService => self.request.passes.contains(&endpoint),
        }
    }

    fn token_allows(&self, endpoint: &str) -> bool {
        let policy = self.config.policy(endpoint);
        let is_exempt = policy.is_internal || matches!(policy.guard, Guard::Password | Guard::AuthService);
        is_exempt || !self.config.needs_token || self.request.permitted.contains(&endpoint)
    }

    /// Rule 1, for the service that got the request after `before`.
    fn every_guard_has_allowed(&self, before: &[Event], service: &Event) -> Option<Violation> {
        // A later attempt leaves out the reroutes that it has undone.
        let is_first = Run::services(before).next().is_none();
        let mut way = self.chosen(if is_first { before } else { &[] });
        way.push(&service.endpoint);
        for endpoint in way {
            if !self.policy_allows(endpoint) {
                return Some(("1: a policy is skipped", format!("that of {endpoint}")));
            }
            for plugin in (0..self.config.plugins.len()).filter(|at| self.config.matches(*at, endpoint)) {
                let has_run = before.iter().any(|event| Run::plugin(event) == Some(plugin));
                if !has_run || matches!(self.request.roles[plugin], Role::Deny | Role::Respond) {
                    return Some(("1: a plugin is skipped", format!("p{plugin}, for {endpoint}")));
                }
            }
        }
        (!self.token_allows(&service.endpoint)).then(|| ("1: the token is skipped", service.endpoint.clone()))
    }

    /// Rule 2.
    fn policy_precedes_plugin(&self, before: &[Event], event: &Event) -> Option<Violation> {
        let endpoint = event.endpoint.as_str();
        let is_asked = |other: &Event| other.party == Party::AuthService && other.endpoint == endpoint;
        let is_early =
            self.config.policy(endpoint).guard == Guard::AuthService && !before.iter().any(is_asked);
        (is_early || !self.policy_allows(endpoint))
            .then(|| ("2: a plugin runs before the policy", format!("{:?} at {endpoint}", event.party)))
    }

    /// Rule 2, for the token, which is checked last so that a router can choose an endpoint that it permits.
    fn responder_needs_token(&self) -> Option<Violation> {
        let endpoint = self.response.text();
        (self.response.status == 203 && !self.token_allows(&endpoint))
            .then_some(("2: a plugin responds without the token", endpoint))
    }

    /// Rule 3, for the client's credentials.
    fn password_is_for_guards(&self, before: &[Event], event: &Event) -> Option<Violation> {
        let has_password = |event: &Event| self.config.policy(&event.endpoint).guard == Guard::Password;
        let is_verified = before.iter().chain([event]).any(has_password) && self.request.has_password;
        let violation = match event.party {
            Party::AuthService => {
                let is_clients =
                    event.header("authorization") == if self.request.has_password { PASSWORD } else { "" };
                (!is_clients).then_some("3: a guard does not get the client's credential")
            }
            _ => (is_verified && event.has(PASSWORD)).then_some("3: a verified password is passed on"),
        };
        let token = event.has("Bearer ").then_some("3: a token is passed on");
        violation.or(token).map(|rule| (rule, format!("{:?} at {}", event.party, event.endpoint)))
    }

    /// Rule 3, for the credentials that policies and plugins add.
    fn keys_stay_with_their_endpoint(&self, before: &[Event], event: &Event) -> Option<Violation> {
        let current = event.endpoint.as_str();
        for tried in Run::services(before).map(|service| service.endpoint.as_str()) {
            let plugins = (0..self.config.plugins.len())
                .filter(|at| self.config.matches(*at, tried) && !self.config.matches(*at, current));
            let mut owners =
                plugins.map(|at| format!("p{at}")).chain((tried != current).then(|| tried.into()));
            if let Some(owner) = owners.find(|owner| event.has(&secret_of(owner))) {
                return Some((
                    "3: a key reaches another endpoint",
                    format!("{owner}'s, {:?} at {current}", event.party),
                ));
            }
        }
        None
    }

    /// Rule 3, the other way around.
    fn own_keys_arrive(&self, service: &Event) -> Option<Violation> {
        let (endpoint, roles) = (service.endpoint.as_str(), &self.request.roles);
        let own = self.config.policy(endpoint).key_header.iter().map(|name| (name, endpoint.to_owned()));
        let signed = roles.iter().enumerate().filter_map(|(at, role)| match role {
            Role::Sign(name) if self.config.matches(at, endpoint) => Some((name, format!("p{at}"))),
            _ => None,
        });
        // Several may set `Authorization`, and the last one wins.
        let is_missing = |(name, _): &(&String, String)| !service.header(name).starts_with("secret-of-");
        let (name, owner) = own.chain(signed).find(is_missing)?;
        Some(("3: a key is lost", format!("{owner}'s {name} at {endpoint}")))
    }

    /// Rule 3: a guard's header does not get the client's value back when an attempt is undone.
    fn replaced_headers_stay_replaced(before: &[Event], service: &Event) -> Option<Violation> {
        let mut forged = service.headers.iter().filter(|(_, value)| value.contains(FORGED));
        let was_replaced =
            |name: &str| Run::services(before).any(|tried| !tried.header(name).contains(FORGED));
        let (name, _) = forged.find(|(name, _)| was_replaced(name))?;
        Some(("3: a forged header returns", format!("{name} at {}", service.endpoint)))
    }

    fn retry_stays_in_its_tenant(&self, before: &[Event], service: &Event) -> Option<Violation> {
        let last = Run::services(before).last()?;
        let may_fall_back = self.request.roles.iter().any(|role| matches!(role, Role::Fallbacks(_)));
        (!may_fall_back && tenant_of(&last.endpoint) != tenant_of(&service.endpoint))
            .then(|| ("a retry leaves its tenant", service.endpoint.clone()))
    }

    /// The endpoints that were not tried, if the first attempt has succeeded.
    fn untried(&self) -> Vec<&'static str> {
        let (chosen, is_first) = (self.chosen(self.events), Run::services(self.events).count() == 1);
        ENDPOINTS
            .into_iter()
            .filter(|name| is_first && self.response.status == 200 && !chosen.contains(name))
            .collect()
    }

    fn violations(&self) -> Vec<Violation> {
        let mut found = Vec::from_iter(self.responder_needs_token());
        for (at, event) in self.events.iter().enumerate() {
            let before = &self.events[..at];
            found.extend(self.password_is_for_guards(before, event));
            found.extend(self.keys_stay_with_their_endpoint(before, event));
            match event.party {
                Party::Plugin(_) => found.extend(self.policy_precedes_plugin(before, event)),
                Party::AuthService if self.untried().contains(&event.endpoint.as_str()) => {
                    found.push(("4: an untried endpoint's auth service is asked", event.endpoint.clone()));
                }
                Party::AuthService => {}
                Party::Service => {
                    found.extend(self.every_guard_has_allowed(before, event));
                    found.extend(self.own_keys_arrive(event));
                    found.extend(Run::replaced_headers_stay_replaced(before, event));
                    found.extend(self.retry_stays_in_its_tenant(before, event));
                }
            }
        }
        if self.response.status == 429 {
            found.push(("a request is counted twice at one endpoint", String::new()));
        }
        if Run::services(self.events).count() > 5 {
            found.push(("a request has more than four retries", String::new()));
        }
        found
    }

    /// Rule 4: a request with the same `x-id` still has the whole limit of an endpoint that was not tried.
    async fn spent_limits(&self, site: &Site) -> Vec<Violation> {
        let mut found = Vec::new();
        for endpoint in self.untried() {
            let policy = self.config.policy(endpoint);
            if policy.guard == Guard::RateLimit && !policy.is_internal && tenant_of(endpoint).is_none() {
                let Request { id, node, .. } = self.request;
                let (permitted, passes, failing, roles) = Default::default();
                let (id, path, has_password) = (id.clone(), "/direct", false);
                let direct = Request {
                    id,
                    node: *node,
                    endpoint,
                    path,
                    permitted,
                    has_password,
                    passes,
                    failing,
                    roles,
                };
                if send(site, self.config, &direct).await.0.status == 429 {
                    found.push(("4: an untried endpoint's limit is spent", endpoint.to_owned()));
                }
            }
        }
        found
    }

    /// For a check that the generator reaches every kind of outcome.
    fn outcome(&self) -> &'static str {
        let retries = self.request.roles.iter().any(|role| matches!(role, Role::Retry(_)));
        let falls_back = self.request.roles.iter().any(|role| matches!(role, Role::Fallbacks(_)));
        match (self.response.status, Run::services(self.events).count()) {
            (200, 1) if self.response.text() == self.request.endpoint => "served",
            (200, 1) => "rerouted",
            (200, _) if !retries => "served by a fallback",
            (200, _) if !falls_back => "served by a retry",
            (203, _) => "served by a plugin",
            (401 | 403, 0) => "denied",
            (401 | 403, _) => "denied after a retry",
            _ => "other",
        }
    }
}

async fn send(site: &Site, config: &Config, request: &Request) -> (HttpResponse, Vec<Event>) {
    let headers = request.headers(config);
    let headers = Vec::from_iter(headers.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    site.send(request.node, ("GET", request.path), &headers, b"").await
}

#[tokio::test]
async fn generated_requests_obey_the_rules_of_admission() {
    let seeds = std::env::var("ADMISSION_SEEDS").unwrap_or_else(|_| "0..24".to_owned());
    let (first, end) = seeds.split_once("..").expect("ADMISSION_SEEDS is FIRST..END");
    // A reload cannot turn `proxy.auth` off.
    let sites = [Site::start().await, Site::start().await];
    let (mut broken, mut outcomes) = (BTreeMap::new(), BTreeMap::<_, usize>::new());
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let mut rng = StdRng::seed_from_u64(seed);
        let config = &Config::generate(&mut rng);
        let site = &sites[usize::from(config.needs_token)];
        site.configure(config.proxy(site), &config.plugins).await;
        for n in 0..REQUESTS_PER_SEED {
            let request = &Request::generate(&mut rng, config, format!("{seed}-{n}"));
            let (response, events) = &send(site, config, request).await;
            let run = Run { config, request, response, events };
            *outcomes.entry(run.outcome()).or_default() += 1;
            for (rule, how) in [run.violations(), run.spent_limits(site).await].concat() {
                let way = Vec::from_iter(events.iter().map(|event| (&event.party, &event.endpoint)));
                let first =
                    format!("rule {rule}: {how}\nseed {seed}, request {n}\n{config:?}\n{request:?}\n{way:?}");
                broken.entry(rule).or_insert(first);
            }
        }
    }
    assert!(broken.is_empty(), "{}", Vec::from_iter(broken.into_values()).join("\n\n"));
    assert_eq!(outcomes.len(), 8, "the seeds miss a kind of outcome: {outcomes:?}");
}
