//! Pairs of runs for what a plugin may do beyond its edits: read the token, choose an agent, and be one of several methods.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::config::{ACME_ENDPOINTS, DEFAULT_ENDPOINTS, Guard, may_read_token};
use super::pairs::course;
use super::rule::Rule;
use super::trial::{Run, Trial};

/// The header that a plugin copies the token to. Its name does not look like that of a credential.
const COPY: &str = "x-copy";
/// A header that is a credential by its name.
const CREDENTIAL: &str = "x-own-key";

/// Only a plugin with the grant reads the token, and its copy goes exactly where that plugin's other credentials go.
pub(super) async fn with_token_copy(trial: &mut Trial<'_>, rng: &mut StdRng, plain: &Run) {
    let plugin = rng.random_range(0..plain.request.scripts.len());
    let mut request = plain.request.clone();
    request.scripts[plugin].extra = format!("copy-token {COPY}; set-header {CREDENTIAL} secret");
    let run = trial.run_alone(&request).await;
    let has_token = request.token.is_some() && may_read_token(plugin);
    for service in run.services() {
        // Every JWT starts with these letters.
        let with_token = service.fields.iter().filter(|(_, value)| value.contains("eyJ"));
        let with_token = Vec::from_iter(with_token.map(|(name, _)| name.as_str()));
        let is_due = has_token && !service.value(CREDENTIAL).is_empty();
        if with_token != if is_due { &[COPY][..] } else { &[] } {
            trial.report(
                Rule::TokenCopyMisplaced,
                &format!("{with_token:?} at {}", service.endpoint),
                &[&run],
            );
        }
    }
}

/// A choice only narrows the agents of its own endpoint. Each endpoint here has one, so it changes nothing.
pub(super) async fn with_chosen_agent(trial: &mut Trial<'_>, rng: &mut StdRng, plain: &Run) {
    let mut request = plain.request.clone();
    for script in &mut request.scripts {
        // The two tenants have different agents.
        let choices = [("own", "strict"), (DEFAULT_ENDPOINTS[0], "loose"), (ACME_ENDPOINTS[0], "loose")];
        let (endpoint, mode) = choices.choose(rng).unwrap();
        script.extra = format!("set-upstream-of {endpoint} {mode}");
    }
    let chosen = trial.run_alone(&request).await;
    if course(&chosen) != course(plain) || chosen.response.status != plain.response.status {
        trial.report(Rule::ChosenAgentChangesCourse, "", &[plain, &chosen]);
    }
}

/// `api-key` stays a guard of the endpoints that do not offer it as a method, wherever the request has been before.
/// Returns whether a request without a key was served at an endpoint that offers it.
pub(super) async fn with_offered_key(trial: &mut Trial<'_>, rng: &mut StdRng, plain: &Run) -> bool {
    let config = trial.config;
    let Some(plugin) = config.plugins.iter().position(|plugin| plugin.is_api_key) else { return false };
    let mut offers = config.home.to_vec();
    offers.retain(|endpoint| {
        config.matches(plugin, endpoint)
            && config.policy(endpoint).guard == Guard::None
            && rng.random_bool(0.6)
    });
    trial.offer_api_key(offers.clone()).await;
    let mut request = plain.request.clone();
    request.has_gate_key = false;
    let run = trial.run_alone(&request).await;
    let is_guarded = |endpoint: &str| config.matches(plugin, endpoint) && !offers.contains(&endpoint);
    if run.services().any(|service| is_guarded(&service.endpoint) || is_guarded(request.endpoint)) {
        trial.report(Rule::AlternativeLiftsGuard, &format!("it is offered at {offers:?}"), &[&run]);
    }
    run.services().any(|service| offers.contains(&service.endpoint.as_str()))
}
