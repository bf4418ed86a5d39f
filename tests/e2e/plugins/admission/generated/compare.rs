//! The comparison of a run with the model's prediction.

use super::client::SHORT_BODY;
use super::config::{Config, Guard, tenant_of};
use super::fields::{PASSWORD, UNTOUCHED, client_value, is_modeled};
use super::findings::Violation;
use super::model::{Expected, Prediction, Presence, Step};
use super::request::{Body, FORGED_USER};
use super::rule::Rule;
use super::trial::Run;
use super::witness::{Event, Party};

pub(super) fn violations(config: &Config, prediction: &Prediction, run: &Run) -> Vec<Violation> {
    let mut found = Vec::new();
    check_invariants(config, run, &mut found);
    if !check_steps(prediction, run, &mut found) {
        return found;
    }
    for event in &run.events {
        if event.is_response_hook() || matches!(event.party, Party::CompleteHook(_)) {
            check_fields(&prediction.later_hooks, event, &mut found);
        }
    }
    if prediction.is_complete() {
        check_auth_services(config, prediction, run, &mut found);
    }
    found
}

/// Whether the request has taken the predicted course, so that its effects on limits are known.
pub(super) fn takes_predicted_course(prediction: &Prediction, run: &Run) -> bool {
    prediction.is_complete() && check_steps(prediction, run, &mut Vec::new())
}

/// What holds for every request, even where the manual leaves its course open.
fn check_invariants(config: &Config, run: &Run, found: &mut Vec<Violation>) {
    for event in &run.events {
        let place = format!("{:?} at {}", event.party, event.endpoint);
        // Every JWT starts with these letters.
        if event.fields.iter().any(|(_, value)| value.contains("eyJ")) {
            found.push((Rule::TokenPassedOn, place.clone()));
        }
        if event.fields.iter().any(|(_, value)| value == FORGED_USER) {
            found.push((Rule::ForgedIdentityArrives, place.clone()));
        }
        let password = if run.request.has_password { PASSWORD } else { "" };
        // A plugin does not get a password that is for another method.
        let may_lack_password =
            config.asks_plugins && config.policies.iter().any(|policy| policy.guard == Guard::Password);
        let has_password = event.value("authorization") == password
            || may_lack_password && event.value("authorization").is_empty();
        let has_clients = has_password && event.value(UNTOUCHED) == client_value(UNTOUCHED);
        if event.party == Party::AuthService && !has_clients {
            found.push((Rule::GuardMissesClientValue, place.clone()));
        }
        let sent = if run.request.body == Body::None { &[] } else { SHORT_BODY };
        if event.body.as_ref().is_some_and(|body| body != sent) {
            found.push((Rule::PartialBodyLooksWhole, place));
        }
    }
    if run.services().count() > 5 {
        found.push((Rule::TooManyAttempts, String::new()));
    }
    let falls_back = run.request.scripts.iter().any(|script| !script.call.fallbacks.is_empty());
    let tenants = Vec::from_iter(run.services().map(|service| tenant_of(&service.endpoint)));
    if !falls_back && tenants.windows(2).any(|pair| pair[0] != pair[1]) {
        found.push((Rule::RetryLeavesTenant, String::new()));
    }
}

/// Checks the fields of each step, up to the first that is not the predicted one. Returns whether there is none such.
fn check_steps(prediction: &Prediction, run: &Run, found: &mut Vec<Violation>) -> bool {
    let is_step = |event: &&Event| matches!(event.party, Party::RequestHook(_) | Party::Service);
    let mut events = run.events.iter().filter(is_step).peekable();
    let mut missing = None;
    for step in &prediction.steps {
        if let Some(event) = events.next_if(|event| is_at(step, event)) {
            check_fields(&step.fields, event, found);
        } else if !step.is_optional {
            missing = Some(step);
            break;
        }
    }
    let status = run.response.status;
    let unexpected = Vec::from_iter(events);
    if missing.is_none() && !prediction.is_complete() {
        return true;
    }
    if missing.is_none() && unexpected.is_empty() && prediction.statuses.contains(&status) {
        return true;
    }
    // A request that goes further than predicted has passed a guard that should have stopped it.
    let is_denied = |status: &u16| matches!(status, 401 | 403);
    let escapes_denial = prediction.statuses.iter().all(is_denied) && !is_denied(&status);
    let goes_further = missing.is_none() && (!unexpected.is_empty() || escapes_denial);
    let rule = match prediction.denials.last() {
        Some(rule) if goes_further => *rule,
        _ if missing.is_none() && unexpected.is_empty() => Rule::WrongStatus,
        _ => Rule::WrongSteps,
    };
    let steps = Vec::from_iter(prediction.steps.iter().map(|step| (step.party, step.endpoint)));
    found.push((rule, format!("expected {steps:?}, and then a status in {:?}", prediction.statuses)));
    false
}

fn is_at(step: &Step, event: &Event) -> bool {
    step.party == event.party && step.endpoint == event.endpoint
}

/// Values are counted, since two authors may have used the same one.
fn check_fields(expected: &[Expected], event: &Event, found: &mut Vec<Violation>) {
    let mut report = |rule, name: &str, problem: &str| {
        let values = Vec::from_iter(event.values(name));
        found
            .push((rule, format!("{:?} at {} {problem} in {name}: {values:?}", event.party, event.endpoint)));
    };
    let is_field = |field: &Expected, name: &str, value: &str| match name.strip_prefix(":trailer:") {
        Some(name) => field.value == value && field.is_trailer && field.name == name,
        None => field.value == value && !field.is_trailer && field.name == name,
    };
    for (name, value) in event.fields.iter().filter(|(name, _)| is_modeled(name)) {
        let mut allowed = 0;
        let mut rule = Rule::UnknownValueArrives;
        for field in expected.iter().filter(|field| is_field(field, name, value)) {
            match field.presence {
                Presence::Forbidden(reason) => rule = reason,
                Presence::Required(_) | Presence::Optional => allowed += 1,
            }
        }
        if event.values(name).filter(|seen| seen == value).count() > allowed {
            report(rule, name, &format!("must not get {value}"));
        }
    }
    for field in expected {
        let Presence::Required(rule) = field.presence else { continue };
        let name = if field.is_trailer { format!(":trailer:{}", field.name) } else { field.name.to_owned() };
        let equal = expected.iter().filter(|other| is_field(other, &name, field.value));
        let required = equal.filter(|other| matches!(other.presence, Presence::Required(_))).count();
        if event.values(&name).filter(|seen| *seen == field.value).count() < required {
            report(rule, &name, &format!("must get {}", field.value));
        }
    }
}

/// An auth service is asked only for an endpoint that is tried, and before that endpoint's plugins and service.
fn check_auth_services(config: &Config, prediction: &Prediction, run: &Run, found: &mut Vec<Violation>) {
    let mut asked = Vec::new();
    for event in &run.events {
        let endpoint = event.endpoint.as_str();
        let is_tried = prediction.asked.contains(&endpoint);
        match event.party {
            Party::AuthService if is_tried => asked.push(endpoint),
            Party::AuthService => found.push((Rule::UntriedAuthServiceAsked, endpoint.to_owned())),
            Party::RequestHook(_) | Party::Service => {
                let is_due = config.policy(endpoint).guard == Guard::AuthService && is_tried;
                if is_due && !asked.contains(&endpoint) && !prediction.unpermitted.contains(&endpoint) {
                    found.push((Rule::AuthServiceSkipped, endpoint.to_owned()));
                }
            }
            _ => {}
        }
    }
}
