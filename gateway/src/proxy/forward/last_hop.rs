//! The policy of the listener that a request goes to. This node applies it if the listener is local. Another node
//! applies its own in `peer::last_hop`, and [`check_response`] converts that node's denial.

use http::{HeaderMap, header};
use piko_policy::{Distrust, Failure, ListenerGuard, Stop};
use piko_wire::headers;

use super::attempt::Attempt;
use super::error::AttemptError;
use crate::proxy::local_reply::LocalReply;
use crate::proxy::reply;
use crate::route::Kind;

/// The result of a listener's policy that has not failed the request.
pub(super) enum Verdict {
    Allowed,
    /// The policy has sent the client a response of its own.
    Responded,
}

/// Applies the policy of a local listener, and adds the user to the upstream request's `headers`.
pub(super) async fn admit(
    attempt: &mut Attempt<'_>,
    guard: &ListenerGuard,
    headers: &mut HeaderMap,
) -> Result<Verdict, AttemptError> {
    let ctx = &mut **attempt.ctx;
    let policies = &attempt.gateway.snapshot.policies;
    let host = ctx.head.host().unwrap_or_default();
    let decision = guard.check(policies, &attempt.admitted.as_sent, host, ctx.head.protocol()).await;
    match decision.apply(headers, ctx.current.policy.get_or_insert_default()) {
        Ok(()) => Ok(Verdict::Allowed),
        Err(Stop::Fail(failure)) => Err(AttemptError::fatal(failure)),
        Err(Stop::Respond(response)) => {
            let reply = LocalReply::framed(*response).map_err(AttemptError::filter)?;
            reply::send(attempt.gateway, attempt.session, ctx, reply).await.map_err(AttemptError::Client)?;
            Ok(Verdict::Responded)
        }
    }
}

/// Turns another node's denial into this node's own, so that the client gets the same response through either.
pub(super) fn check_response(attempt: &mut Attempt<'_>, response: &HeaderMap) -> Result<(), AttemptError> {
    let Kind::Node { .. } = attempt.upstream.target().kind() else { return Ok(()) };
    let failure = response.get(headers::ERROR).and_then(|code| Failure::of_code(code.to_str().ok()?));
    let Some(failure) = failure.filter(|failure| ListenerGuard::FAILURES.contains(failure)) else {
        return Ok(());
    };

    let cookies =
        response.get_all(header::SET_COOKIE).iter().map(|cookie| (header::SET_COOKIE, cookie.clone()));
    let proxy = response.get(headers::UNVOUCHED_PROXY).and_then(|proxy| proxy.to_str().ok()?.parse().ok());
    let mut distrust = proxy.map(Distrust::UnvouchedProxy);
    // The other node was not told the address of such a request, and so cannot give the reason.
    if attempt.ctx.client_info.address.is_for_foreign_page() {
        distrust = Some(Distrust::ForeignPage);
    }
    attempt.ctx.current.policy.get_or_insert_default().deny_by_listener(distrust, cookies);
    Err(AttemptError::fatal(failure))
}
