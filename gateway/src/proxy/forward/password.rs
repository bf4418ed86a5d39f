//! A password that an agent has checked. After a retry or a fallback, it reaches only a listener that checks one too.

use http::HeaderMap;
use http::header::AUTHORIZATION;
use piko_wire::headers::remove_values;
use piko_wire::password;

use super::attempt::Attempt;
use crate::route::Kind;

/// Records the password for a local listener that checks it, or takes a recorded one out of the upstream request's
/// `headers`. Another node reports its listener's check in the response.
pub(super) fn confine(attempt: &mut Attempt<'_>, headers: &mut HeaderMap) {
    let Some(reroutes) = &mut attempt.ctx.reroutes else { return };
    if attempt.upstream.checks_password() {
        return reroutes.note_password_check(&attempt.session.req_header().headers);
    }
    let Some(checked) = reroutes.password.as_ref().filter(|_| !reroutes.tried.is_empty()) else { return };
    if headers.get_all(AUTHORIZATION).iter().any(|value| value == checked) {
        remove_values(headers, &AUTHORIZATION, |value| value == checked);
        if let Kind::Node { .. } = attempt.upstream.target().kind() {
            password::enclose(checked, headers);
        }
    }
}
