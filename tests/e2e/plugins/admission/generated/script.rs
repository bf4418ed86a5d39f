//! What each plugin does with one request. The actor reads it from the request's headers.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::config::{ACME_ENDPOINTS, Config, Endpoint};
use super::fields::{Action, EDITED, Edit, GATE_KEY, PARAMETER, PREFIX};

/// The tenant that the built-in `api-key` sets.
pub(super) const GATE_TENANT: &str = "tenant-of-the-key";

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) enum Verdict {
    #[default]
    Next,
    Deny,
    Respond,
}

/// One call of `on-request`.
#[derive(Debug, Clone, Default)]
pub(super) struct Call {
    pub(super) edits: Vec<Edit>,
    pub(super) target: Option<Endpoint>,
    pub(super) fallbacks: Vec<Endpoint>,
    pub(super) verdict: Verdict,
}

#[derive(Debug, Clone)]
pub(super) struct Retry {
    pub(super) statuses: &'static [u16],
    pub(super) limit: usize,
    /// Takes the place of the first call once the plugin has retried.
    pub(super) call: Call,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Script {
    pub(super) call: Call,
    pub(super) retry: Option<Retry>,
    /// Each report costs a request to the witness, so only some plugins report their later hooks.
    pub(super) reports_later_hooks: bool,
    /// Commands that the model does not know. They come after the others of each call, before its verdict.
    pub(super) extra: String,
}

/// One script for each plugin. At most one sets fallbacks and at most one retries, and those may be the same.
pub(super) fn generate(rng: &mut StdRng, config: &Config) -> Vec<Script> {
    let count = config.plugins.len();
    let mut scripts = Vec::from_iter((0..count).map(|plugin| {
        let call = Call::generate(rng, config, plugin, 0.25);
        Script { call, retry: None, reports_later_hooks: rng.random_bool(0.25), extra: String::new() }
    }));
    let falls_back = rng.random_bool(0.5);
    if falls_back {
        let fallbacks = (0..rng.random_range(1..=2)).map(|_| choose_target(rng, config)).collect();
        scripts[rng.random_range(0..count)].call.fallbacks = fallbacks;
    }
    if rng.random_bool(0.5) {
        let plugin = rng.random_range(0..count);
        // The manual does not say whether a retry or a fallback comes first, so they never compete for one status.
        let statuses: &[u16] = if falls_back { &[401] } else { &[401, 502, 503] };
        let limit = *[1, 1, 1, 2, 9].choose(rng).unwrap();
        let call = Call::generate(rng, config, plugin, 0.65);
        scripts[plugin].retry = Some(Retry { statuses, limit, call });
    }
    if let Some(plugin) = config.plugins.iter().position(|plugin| plugin.is_api_key) {
        let edits = vec![Edit::remove(GATE_KEY), Edit::set("x-tenant", GATE_TENANT.to_owned())];
        scripts[plugin] = Script { call: Call { edits, ..Call::default() }, ..Script::default() };
    }
    scripts
}

fn choose_target(rng: &mut StdRng, config: &Config) -> Endpoint {
    let endpoints = if rng.random_bool(0.04) { &ACME_ENDPOINTS } else { config.home };
    endpoints.choose(rng).unwrap()
}

impl Call {
    fn generate(rng: &mut StdRng, config: &Config, plugin: usize, share_of_routers: f64) -> Call {
        let mut call = Call::default();
        for _ in 0..rng.random_range(0..3) {
            let name = match rng.random_range(0..12) {
                0 => PREFIX,
                1 => PARAMETER,
                _ => EDITED.choose(rng).unwrap(),
            };
            call.edits.push(Edit::generate(rng, &format!("p{plugin}"), name));
        }
        if rng.random_bool(share_of_routers) {
            call.target = Some(choose_target(rng, config));
        }
        call.verdict = match rng.random_range(0..40) {
            0..=2 => Verdict::Deny,
            3 => Verdict::Respond,
            _ => Verdict::Next,
        };
        call
    }

    fn commands(&self, extra: &str) -> String {
        let mut commands = Vec::new();
        for Edit { action, name, value } in &self.edits {
            commands.push(match action {
                Action::Append if *name == PARAMETER => format!("append-path &key={value}"),
                Action::Append => format!("append-header {name} {value}"),
                Action::Set => format!("set-header {name} {value}"),
                Action::Remove => format!("remove-header {name}"),
            });
        }
        if let Some(target) = self.target {
            commands.push(format!("set-endpoint {target}"));
        }
        if !self.fallbacks.is_empty() {
            commands.push(format!("set-fallbacks {}", self.fallbacks.join(",")));
        }
        if !extra.is_empty() {
            commands.push(extra.to_owned());
        }
        let verdict = match self.verdict {
            Verdict::Next => "allow",
            Verdict::Deny => "deny",
            Verdict::Respond => "respond",
        };
        commands.push(verdict.to_owned());
        commands.join("; ")
    }
}

impl Script {
    /// The headers that make the actor at this position follow the script.
    pub(super) fn headers(&self, plugin: usize) -> Vec<(String, String)> {
        let mut headers = Vec::new();
        let mut commands = self.call.commands(&self.extra);
        if let Some(retry) = &self.retry {
            commands = format!("{commands} | {}", retry.call.commands(&self.extra));
            let statuses = Vec::from_iter(retry.statuses.iter().map(u16::to_string));
            headers.push((format!("x-p{plugin}-retry"), "with-body".to_owned()));
            headers.push((format!("x-p{plugin}-retry-on"), statuses.join(",")));
            headers.push((format!("x-p{plugin}-retry-limit"), retry.limit.to_string()));
        }
        if self.reports_later_hooks {
            headers.push((format!("x-p{plugin}-report"), "yes".to_owned()));
        }
        headers.push((format!("x-p{plugin}"), commands));
        headers
    }
}
