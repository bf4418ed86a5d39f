//! The checks before a request goes to one of this node's own agents. See [`crate::policy::last_hop`].

use http::HeaderMap;

use super::attempt::Attempt;
use super::error::AttemptError;
use crate::policy::auth::request::AuthRequest;
use crate::policy::last_hop;
use crate::policy::request::Stop;
use crate::policy::rule::Decision;
use crate::proxy::local_reply::LocalReply;
use crate::route::listener_guard::ListenerGuard;

/// Applies the listener's policy, and adds the user to the upstream request's `headers`. Returns `false` if the client
/// has been sent a response instead.
pub(super) async fn admit(
    attempt: &mut Attempt<'_>,
    guard: &ListenerGuard,
    headers: &mut HeaderMap,
) -> Result<bool, AttemptError> {
    let (ctx, head) = (&mut **attempt.ctx, attempt.session.req_header());
    let request = AuthRequest {
        head,
        host: ctx.head.host().unwrap_or_default(),
        is_secure: ctx.client_info.is_secure(&head.headers),
        client: ctx.client_info.address(),
        tls: None,
    };
    let mut denial =
        match last_hop::check(guard, &attempt.gateway.policy_set, &request, ctx.head.protocol()).await {
            Ok(None) => return Ok(true),
            Ok(Some(identity)) => {
                identity.write("login", headers);
                ctx.state.get_or_insert_default().admit("login", identity);
                return Ok(true);
            }
            Err(denial) => denial,
        };
    let state = ctx.state.get_or_insert_default();
    state.rule = Some(("listener".into(), Decision::Denied));
    state.response_headers.append(&mut denial.response_headers);
    match denial.into_stop() {
        Stop::Fail(failure) => Err(AttemptError::fatal(failure)),
        Stop::Respond(response) => {
            let reply = LocalReply::framed(*response).map_err(AttemptError::filter)?;
            attempt.gateway.reply(attempt.session, ctx, reply).await.map_err(AttemptError::Client)?;
            Ok(false)
        }
    }
}
