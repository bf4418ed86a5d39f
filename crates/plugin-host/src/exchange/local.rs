//! The hook for responses that no service generated: `on-local-response`.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;

use super::response::{Response, edit_headers};
use super::state::Exchange;
use crate::call::subject::Subject;
use crate::contract::head::{RequestHead, ResponseHead};
use crate::contract::hooks::Hook;
use crate::instances::exports::handle;

impl Exchange {
    /// Runs the hooks in reverse order, for a response of the node, a policy or a plugin. A failure leaves the response
    /// as it is. `request` is called if the plugins have not kept the request, and must leave out its credentials.
    pub async fn on_local_response(
        &mut self,
        request: impl FnOnce() -> RequestHead,
        head: ResponseHead,
        body: Bytes,
    ) -> Response {
        self.collect_state();
        let chain = self.chain.clone();
        let retries = self.retries.take();
        let state = self.latest_state();
        let mut request =
            self.head.get_or_insert_with(|| Arc::new(RequestHead { state, ..request() })).clone();
        // Without an upstream's response, a plugin may serve a stale one. Any other status is a decision.
        let is_denial = !head.status.is_success()
            && !matches!(head.status, StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT);

        let mut response = Response { head, body: None };
        for (position, plugin) in chain.plugins.iter().enumerate().rev() {
            let applies = self.matched.contains(position)
                || plugin.matches_way(request.endpoint.as_ref(), &request.via);
            if !plugin.hooks.contains(Hook::LocalResponse) || !applies || self.responder == Some(position) {
                continue;
            }
            if !self.visited.contains(position) {
                self.visit(position);
            }

            let body = response.body.as_ref().unwrap_or(&body).clone();
            let mut subject = Subject::response(Hook::LocalResponse, Some(request.clone()), &response.head)
                .with_body(&body);
            subject.endpoint.clone_from(&request.endpoint);
            subject.changes().is_denial = is_denial;
            let called = Exchange::retryable(retries.as_deref(), position, |retryable| {
                let subject = Subject { retryable, ..subject };
                plugin.call(subject, |exports| exports.local_response, (handle(), handle(), body))
            });
            let Ok(Some(((), mut subject))) = plugin.settle(called.await) else { continue };
            if self.accept_retry(position, &mut subject, response.head.status) {
                break;
            }

            subject.commit_state(&mut request);
            self.head = Some(request.clone());
            apply_edits(subject, &mut response);
        }
        response
    }
}

/// Applies the status, headers and body that a call has set.
fn apply_edits(subject: Subject, response: &mut Response) {
    let new_body = subject.changes.and_then(|changes| changes.body);
    let is_body_edited = new_body.is_some();
    edit_headers(Arc::make_mut(&mut response.head.headers), subject.overlay.into_edits(), is_body_edited);
    response.head.status = subject.status;
    if is_body_edited {
        response.body = new_body;
    }
}
