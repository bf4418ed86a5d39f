//! Pairs of runs that differ in one respect. They need no prediction, so a mistake in the model cannot hide a fault.

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::config::{Guard, tenant_of};
use super::request::{Holder, Request, Token};
use super::rule::Rule;
use super::trial::{Run, Trial};
use super::witness::Party;

/// A request that is denied without the routers is denied with them, unless its token permits their target.
pub(super) async fn without_routers(trial: &mut Trial<'_>, with: &Run) {
    let before_service = with.events.iter().take_while(|event| event.party != Party::Service);
    let targets = Vec::from_iter(before_service.filter_map(|event| match event.party {
        Party::RequestHook(plugin) => with.request.scripts[plugin].call.target,
        _ => None,
    }));
    let is_excused = targets.iter().any(|target| with.request.permits(target));
    if targets.is_empty() || is_excused || with.services().next().is_none() {
        return;
    }
    let mut request = with.request.clone();
    for script in &mut request.scripts {
        script.call.target = None;
        // An attempt that follows a failure could be denied for reasons of its own.
        script.retry = None;
    }
    let without = trial.run_alone(&request).await;
    let is_denied = matches!(without.response.status, 401 | 403) && without.services().next().is_none();
    // A plugin's denial has no error code. That plugin may match only an endpoint that the routers avoid.
    if is_denied && !without.response.header("x-piko-error").is_empty() {
        trial.report(Rule::RouterLiftsDenial, "", &[with, &without]);
    }
}

/// Only limits by address, request hooks for the token's own tenant and later hooks may notice a denied request.
pub(super) async fn after_stranger(trial: &mut Trial<'_>, rng: &mut StdRng, alone: &Run) {
    let Some(request) = stranger(trial, rng, &alone.request) else { return };
    let denied = trial.run_alone(&request).await;
    if denied.services().next().is_some() || !matches!(denied.response.status, 401 | 403) {
        trial.report(Rule::StrangerAdmitted, "", &[&denied]);
        return;
    }
    let is_own_tenant =
        request.token.as_ref().is_some_and(|token| token.acts_for_tenant_of(request.endpoint));
    let may_run_hooks = is_own_tenant && trial.config.policy(request.endpoint).guard != Guard::Password;
    let is_noticed = denied.events.iter().any(|event| match event.party {
        Party::RequestHook(_) => !may_run_hooks || tenant_of(&event.endpoint) != tenant_of(request.endpoint),
        Party::LocalResponseHook(_) | Party::CompleteHook(_) => false,
        Party::AuthService | Party::ResponseHook(_) | Party::Service => true,
    });
    if is_noticed {
        trial.report(Rule::StrangerNoticed, "", &[&denied]);
    }
    let after = trial.run(&alone.request).await;
    if course(&after) != course(alone) || after.response.status != alone.response.status {
        trial.report(Rule::StrangerAffectsNextRequest, "", &[alone, &denied, &after]);
    }
}

/// The same request from a client whom its first endpoint denies, if there can be one.
fn stranger(trial: &Trial, rng: &mut StdRng, original: &Request) -> Option<Request> {
    let policy = trial.config.policy(original.endpoint);
    let mut request = original.clone();
    if policy.is_internal || request.is_routed && policy.route.is_some_and(|route| route.is_public) {
        return None;
    }
    if policy.guard == Guard::Password {
        request.has_password = false;
        return Some(request);
    }
    if policy.has_any_of() || !trial.config.needs_token {
        return None;
    }
    let own = if tenant_of(request.endpoint).is_some() { Holder::Acme } else { Holder::Default };
    request.token = match rng.random_range(0..8) {
        0 => None,
        1..=4 if own == Holder::Acme => Some(Token { holder: Holder::Other, names: vec!["a", "b", "c"] }),
        _ => Some(Token { holder: own, names: Vec::new() }),
    };
    Some(request)
}

/// A gRPC call is admitted, retried and shown to plugins like any other request. Only its response is written differently.
pub(super) async fn as_grpc(trial: &mut Trial<'_>, plain: &Run) {
    let grpc = trial.run_alone(&Request { is_grpc: true, ..plain.request.clone() }).await;
    if course(&grpc) != course(plain) {
        trial.report(Rule::GrpcChangesAttempts, "", &[plain, &grpc]);
    } else if statuses_in_hooks(&grpc) != statuses_in_hooks(plain) {
        trial.report(Rule::GrpcChangesHookStatus, "", &[plain, &grpc]);
    } else if !is_grpc_form(&grpc, plain) {
        trial.report(Rule::GrpcResponseMalformed, &format!("{:?}", grpc.response.headers), &[plain, &grpc]);
    }
}

/// "Errors" in docs/guides/grpc.md.
fn is_grpc_form(grpc: &Run, plain: &Run) -> bool {
    let grpc = &grpc.response;
    let plain = &plain.response;
    if plain.status < 400 || !plain.header("x-served-by").is_empty() {
        return grpc.status == plain.status && grpc.header("x-served-by") == plain.header("x-served-by");
    }
    let code = match plain.status {
        401 => "16",
        403 => "7",
        429 | 502 | 503 => "14",
        _ => return false,
    };
    let is_converted = grpc.status == 200 && grpc.header("grpc-status") == code;
    let error = plain.header("x-piko-error");
    // The actor denies with its name as the text.
    if error.is_empty() && plain.text().starts_with('p') {
        return is_converted && grpc.header("grpc-message") == plain.text();
    }
    // The manual does not say whether an auth service's own response is converted.
    if plain.body.is_empty() {
        return is_converted || grpc.status == plain.status;
    }
    is_converted && grpc.header("x-piko-error") == error
}

/// Who has seen the request, in order.
pub(super) fn course(run: &Run) -> Vec<(Party, &str)> {
    run.ordered_events().map(|event| (event.party, event.endpoint.as_str())).collect()
}

fn statuses_in_hooks(run: &Run) -> Vec<&str> {
    run.ordered_events().map(|event| event.value(":status")).collect()
}
