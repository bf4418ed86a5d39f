//! The response hooks: `on-response` and `on-response-body`.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;

use super::body::{self, BodyError, ReadBody};
use super::observer::Observer;
use super::state::Exchange;
use crate::bindings::api::types::ResponseVerdict;
use crate::component::Contract;
use crate::exports::handle;
use crate::failure::{Failed, PluginError};
use crate::head::ResponseHead;
use crate::hooks::Hook;
use crate::overlay::{LocalResponse, is_bodiless};
use crate::shared::Cause;
use crate::subject::Subject;
use crate::version::Version;

/// A response after its hooks.
pub struct Response {
    /// The edited head. If `body` is set, the caller must rewrite its framing headers.
    pub head: ResponseHead,
    /// A replacement for the service's body.
    pub body: Option<Bytes>,
}

/// A validated verdict.
#[derive(PartialEq, Eq)]
enum Step {
    Next,
    ReadBody,
    Observe,
}

impl Exchange {
    /// Runs the response hooks in reverse order.
    pub async fn on_response(
        &mut self,
        head: ResponseHead,
        body: &mut impl ReadBody,
    ) -> Result<Response, PluginError> {
        let (chain, mut observers) = (self.chain.clone(), Vec::new());
        if let Some(request) =
            self.head.as_mut().filter(|request| request.endpoint.as_ref() != Some(&head.endpoint))
        {
            Arc::make_mut(request).endpoint = Some(head.endpoint.clone());
        }
        let mut response = Response { head, body: None };
        for (i, plugin) in chain.plugins.iter().enumerate().rev() {
            if self.visited & (1 << i) == 0 || !plugin.hooks.sees_response() {
                continue;
            }
            let mut step = if plugin.hooks.has(Hook::Response) {
                let called = on_response(plugin, self.subject(Hook::Response, &response)).await;
                self.commit(plugin, called, &mut response)?
            } else if plugin.hooks.has(Hook::ResponseBody) {
                Step::ReadBody
            } else {
                Step::Observe
            };
            if step == Step::ReadBody && self.may_have_body(&response) {
                step = Box::pin(self.on_response_body(plugin, &mut response, body)).await?;
            }
            if step == Step::Observe && !response.head.status.is_informational() {
                observers.push(plugin.clone());
            }
        }
        if let Some(head) = self.head.as_ref().filter(|_| !observers.is_empty()) {
            self.observer = Some(Observer::start(observers, head.clone()));
        }
        Ok(response)
    }

    fn may_have_body(&self, response: &Response) -> bool {
        let status = response.head.status;
        let is_head = self.head.as_ref().is_some_and(|request| request.method == Method::HEAD);
        !is_head && !status.is_informational() && !is_bodiless(status)
    }

    async fn on_response_body(
        &mut self,
        plugin: &Version,
        response: &mut Response,
        body: &mut impl ReadBody,
    ) -> Result<Step, PluginError> {
        let called = match body::buffer(plugin, response.body.as_ref(), body).await {
            Ok(Ok(body)) => {
                let params = (handle(), handle(), body.to_vec());
                plugin
                    .call(self.subject(Hook::ResponseBody, response), |exports| exports.response_body, params)
                    .await
            }
            Ok(Err(BodyError::TooLarge)) => {
                Err(Failed::new(Cause::Error, "the response body exceeds max_body"))
            }
            Ok(Err(BodyError::Unreadable)) => return Err(PluginError::BodyUnreadable),
            Err(failed) => Err(failed),
        };
        self.commit(plugin, called, response)
    }

    fn subject(&self, hook: Hook, response: &Response) -> Subject {
        Subject::response(hook, self.head.clone(), &response.head)
    }

    /// Validates a call's verdict and applies its edits.
    fn commit(
        &mut self,
        plugin: &Version,
        called: Result<(ResponseVerdict, Subject), Failed>,
        response: &mut Response,
    ) -> Result<Step, PluginError> {
        let needs =
            |hook, step| if plugin.hooks.has(hook) { Ok(step) } else { Err(Failed::missing_hook(hook)) };
        let checked = called.and_then(|(verdict, subject)| match verdict {
            ResponseVerdict::Next => Ok((Step::Next, None, subject)),
            ResponseVerdict::ReadBody => Ok((needs(Hook::ResponseBody, Step::ReadBody)?, None, subject)),
            ResponseVerdict::ObserveBody => Ok((needs(Hook::ResponseChunk, Step::Observe)?, None, subject)),
            ResponseVerdict::Respond(reply) => Ok((Step::Next, Some(plugin.check_response(reply)?), subject)),
        });
        let Some((step, reply, mut subject)) = plugin.settle(checked)? else { return Ok(Step::Next) };
        if let Some(head) = &mut self.head {
            subject.commit_state(head);
        }
        if let Some(LocalResponse { status, headers, body }) = reply {
            (response.head.status, response.head.headers, response.body) =
                (status, Arc::new(headers), Some(body));
            return Ok(step);
        }
        response.head.status = subject.status;
        response.body = subject.changes.and_then(|changes| changes.body).or(response.body.take());
        let edits = subject.overlay.into_edits();
        if !edits.is_empty() {
            let headers = Arc::make_mut(&mut response.head.headers);
            edits.into_iter().for_each(|edit| edit.apply(headers));
        }
        Ok(step)
    }
}

async fn on_response(plugin: &Version, subject: Subject) -> Result<(ResponseVerdict, Subject), Failed> {
    match plugin.contract {
        Contract::V1 => {
            let next = |()| Ok(ResponseVerdict::Next);
            plugin.call_with(subject, |exports| exports.response_v1, (handle(),), next).await
        }
        Contract::V2 => plugin.call(subject, |exports| exports.response, (handle(), handle())).await,
    }
}
