//! A request that is checked against the model, with the rate limits that it spends.

use super::compare;
use super::config::{Endpoint, Guard};
use super::model::Prediction;
use super::request::Request;
use super::rule::Rule;
use super::trial::{Run, Trial};

/// Sends the request on its own, and returns that run for comparisons with others.
pub(super) async fn check(trial: &mut Trial<'_>, request: &Request, prediction: &Prediction<'_>) -> Run {
    let run = trial.run_alone(request).await;
    for (rule, how) in compare::violations(trial.config, prediction, &run) {
        trial.report(rule, &how, &[&run]);
    }
    if compare::takes_predicted_course(prediction, &run) {
        check_spent_limits(trial, prediction, &run).await;
        check_ignored_limits(trial, prediction, &run).await;
    }
    run
}

/// Each limit allows one request, so a direct request gets 429 exactly if the first one was counted.
async fn check_spent_limits(trial: &mut Trial<'_>, prediction: &Prediction<'_>, run: &Run) {
    let fallbacks = run.request.scripts.iter().flat_map(|script| &script.call.fallbacks);
    let named = prediction.unpermitted.iter().chain(fallbacks).chain(prediction.counted.last());
    for endpoint in with_testable_limit(trial, named.copied()) {
        let direct = trial.run(&Request::direct(endpoint, trial.config.needs_token)).await;
        let is_spent = direct.response.status == 429;
        if is_spent == prediction.counted.contains(&endpoint) {
            continue;
        }
        let rule = if !is_spent {
            Rule::LimitNotSpent
        } else if prediction.unpermitted.contains(&endpoint) {
            Rule::UnpermittedEndpointSpendsLimit
        } else {
            Rule::UntriedEndpointSpendsLimit
        };
        trial.report(rule, endpoint, &[run, &direct]);
    }
}

/// It makes no difference to a request that others have used up the limit of an endpoint that its token does not permit.
async fn check_ignored_limits(trial: &mut Trial<'_>, prediction: &Prediction<'_>, run: &Run) {
    let uncounted = prediction.unpermitted.iter().filter(|endpoint| !prediction.counted.contains(endpoint));
    let Some(&endpoint) = with_testable_limit(trial, uncounted.copied()).first() else { return };
    trial.run_alone(&Request::direct(endpoint, trial.config.needs_token)).await;
    let again = trial.run(&run.request).await;
    if !compare::takes_predicted_course(prediction, &again) {
        trial.report(Rule::UnpermittedEndpointChecksLimit, endpoint, &[run, &again]);
    }
}

/// Those of the endpoints that have a limit which a direct request can reach.
fn with_testable_limit(trial: &Trial, endpoints: impl Iterator<Item = Endpoint>) -> Vec<Endpoint> {
    let mut testable = Vec::new();
    for endpoint in endpoints {
        let policy = trial.config.policy(endpoint);
        let is_reachable = policy.guard != Guard::OtherAddresses && !policy.is_internal;
        if policy.limit.is_some() && is_reachable && !testable.contains(&endpoint) {
            testable.push(endpoint);
        }
    }
    testable
}
