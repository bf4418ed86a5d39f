//! The client's password after a retry or a fallback, when it may reach only a listener that checks one.

use http::HeaderMap;
use http::header::AUTHORIZATION;
use piko_wire::password;

use super::attempt::Attempt;
use crate::route::Kind;

/// Adds the client's withheld password to the upstream request's `headers`, in a form that no service gets.
pub(super) fn add_for_listener(attempt: &Attempt<'_>, headers: &mut HeaderMap) {
    let Some(password) = &attempt.admitted.password else { return };
    if attempt.upstream.checks_password() {
        headers.entry(AUTHORIZATION).or_insert_with(|| password.clone());
    } else if let Kind::Node { .. } = attempt.upstream.target().kind() {
        password::enclose(password, headers);
    }
}
