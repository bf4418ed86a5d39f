//! The response hooks: `on-response` and `on-response-body`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderName};
use http::{HeaderMap, Method};

use super::body::{BodyError, Buffered, EditedBody, ReadBody};
use super::observer::Observer;
use super::state::Exchange;
use super::transform::Transform;
use crate::bindings::api::types::ResponseVerdict;
use crate::component::Contract;
use crate::exports::handle;
use crate::failure::{Failed, PluginError};
use crate::fairness::Client;
use crate::head::ResponseHead;
use crate::hooks::Hook;
use crate::overlay::{Edit, LocalResponse, is_bodiless};
use crate::shared::Cause;
use crate::subject::Subject;
use crate::version::Version;

/// The headers that describe a body's bytes, and are wrong once it has been edited. A range of the new body would also
/// be served from the old one.
const STALE_HEADERS: [HeaderName; 7] = [
    header::ETAG,
    header::CONTENT_RANGE,
    header::ACCEPT_RANGES,
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-md5"),
];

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
    ReadBody { allows_partial: bool },
    Observe,
}

impl Exchange {
    /// Runs the response hooks in reverse order.
    pub async fn on_response(
        &mut self,
        head: ResponseHead,
        body: &mut impl ReadBody,
    ) -> Result<Response, PluginError> {
        self.collect_state();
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
            let mut step = if plugin.hooks.contains(Hook::Response) {
                let called = on_response(plugin, self.subject(Hook::Response, &response)).await;
                self.commit(plugin, called, &mut response, body, None)?
            } else if plugin.hooks.contains(Hook::ResponseBody) {
                Step::ReadBody { allows_partial: false }
            } else {
                Step::Observe
            };
            if let Step::ReadBody { allows_partial } = step
                && self.may_have_body(&response)
            {
                step = Box::pin(self.on_response_body(plugin, &mut response, body, allows_partial)).await?;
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
        plugin: &Arc<Version>,
        response: &mut Response,
        source: &mut impl ReadBody,
        allows_partial: bool,
    ) -> Result<Step, PluginError> {
        let client = Client::of(self.head.as_ref().and_then(|head| head.client));
        let mut body = EditedBody { source, replacement: &mut response.body };
        let called = match body.buffer(plugin, client, allows_partial).await {
            Ok(Ok(received)) => {
                let subject =
                    self.subject(Hook::ResponseBody, response).with_body(&received.data, received.is_partial);
                let params = (handle(), handle(), received.data.to_vec());
                let called = plugin.call(subject, |exports| exports.response_body, params).await;
                return self.commit(plugin, called, response, source, Some(&received));
            }
            Ok(Err(BodyError::TooLarge)) => {
                Err(Failed::new(Cause::Error, "the response body exceeds max_body"))
            }
            Ok(Err(BodyError::Unreadable)) => return Err(PluginError::BodyUnreadable),
            Err(failed) => Err(failed),
        };
        self.commit(plugin, called, response, source, None)
    }

    fn subject(&self, hook: Hook, response: &Response) -> Subject {
        Subject::response(hook, self.head.clone(), &response.head)
    }

    /// Validates a call's verdict and applies its edits.
    fn commit(
        &mut self,
        plugin: &Arc<Version>,
        called: Result<(ResponseVerdict, Subject), Failed>,
        response: &mut Response,
        source: &mut impl ReadBody,
        received: Option<&Buffered>,
    ) -> Result<Step, PluginError> {
        let needs =
            |hook, step| if plugin.hooks.contains(hook) { Ok(step) } else { Err(Failed::missing_hook(hook)) };
        let checked = called.and_then(|(verdict, subject)| match verdict {
            ResponseVerdict::Next => Ok((Step::Next, None, subject)),
            ResponseVerdict::ReadBody => {
                let allows_partial = subject.changes.as_ref().is_some_and(|changes| changes.allows_partial);
                Ok((needs(Hook::ResponseBody, Step::ReadBody { allows_partial })?, None, subject))
            }
            ResponseVerdict::ObserveBody => Ok((needs(Hook::ResponseChunk, Step::Observe)?, None, subject)),
            ResponseVerdict::Respond(reply) => Ok((Step::Next, Some(plugin.check_response(reply)?), subject)),
        });
        let Some((step, reply, mut subject)) = plugin.settle(checked)? else { return Ok(Step::Next) };
        if let Some(head) = &mut self.head {
            subject.commit_state(head);
        }
        let instance = subject.take_instance();
        if let Some(LocalResponse { status, headers, body }) = reply {
            plugin.release(instance);
            (response.head.status, response.head.headers, response.body) =
                (status, Arc::new(headers), Some(body));
            return Ok(step);
        }
        response.head.status = subject.status;
        let new = subject.changes.and_then(|changes| changes.body);
        let edits = subject.overlay.into_edits();
        let is_edited = instance.is_some() && !response.head.status.is_informational()
            || received.zip(new.as_ref()).is_some_and(|(received, new)| received.data != new);
        if is_edited || !edits.is_empty() {
            edit_headers(Arc::make_mut(&mut response.head.headers), edits, is_edited);
        }
        let head = self.head.clone().filter(|_| instance.is_some() && self.may_have_body(response));
        let mut body = EditedBody { source, replacement: &mut response.body };
        if let Some((received, new)) =
            received.zip(new).filter(|(received, new)| !received.is_partial || received.data != new)
        {
            body.replace(received, new);
        }
        match (instance, head) {
            (Some(instance), Some(head)) => {
                let written = self.written.get_or_insert_default().clone();
                plugin.settle(body.transform(Transform::new(plugin.clone(), instance, head, written)))?;
            }
            (unused, _) => plugin.release(unused),
        }
        Ok(step)
    }
}

/// Applies a call's edits. If it has edited the body too, first removes the headers of the old one.
pub(super) fn edit_headers(headers: &mut HeaderMap, edits: Vec<Edit>, is_body_edited: bool) {
    if is_body_edited {
        STALE_HEADERS.into_iter().chain([header::CONTENT_LENGTH]).for_each(|name| drop(headers.remove(name)));
    }
    edits.into_iter().for_each(|edit| edit.apply(headers));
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
