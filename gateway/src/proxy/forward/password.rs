//! A password that an agent has checked. After a retry or a fallback, it reaches only a listener that checks one too.

use http::HeaderMap;
use http::header::AUTHORIZATION;
use piko_wire::headers::remove_values;
use piko_wire::password;

use super::attempt::Attempt;
use crate::route::Kind;

/// Takes a recorded password out of the upstream request's `headers`, unless the listener checks it or a plugin has set it.
pub(super) fn confine(attempt: &Attempt<'_>, headers: &mut HeaderMap) {
    let Some(checked) = attempt.ctx.reroutes.as_ref().and_then(|reroutes| reroutes.password.as_ref()) else {
        return;
    };
    let is_from_plugin = attempt.ctx.plugins.as_ref().is_some_and(|plugins| plugins.has_set(&AUTHORIZATION));
    if is_from_plugin
        || attempt.upstream.checks_password()
        || headers.get_all(AUTHORIZATION).iter().all(|value| value != checked)
    {
        return;
    }
    remove_values(headers, &AUTHORIZATION, |value| value == checked);
    if let Kind::Node { .. } = attempt.upstream.target().kind() {
        password::enclose(checked, headers);
    }
}
