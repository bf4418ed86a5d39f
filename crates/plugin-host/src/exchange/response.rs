//! The response hooks: `on-response` and `on-response-body`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_RANGE, RANGE};
use http::{HeaderMap, Method, StatusCode};
use piko_body::metadata;

use super::body::{BodyError, Buffered, EditedBody, ReadBody};
use super::observer::Observer;
use super::plain;
use super::retry::Retries;
use super::state::Exchange;
use super::transform::Transform;
use crate::call::failure::{Failed, PluginError};
use crate::call::subject::{Retryable, Seen, Subject};
use crate::contract::bindings::api::types::ResponseVerdict;
use crate::contract::head::ResponseHead;
use crate::contract::hooks::Hook;
use crate::contract::overlay::{Edit, HeaderOverlay, LocalResponse, is_bodiless};
use crate::instances::exports::handle;
use crate::load::component::Contract;
use crate::node::shared::Cause;
use crate::version::Version;

/// A response after its hooks.
pub struct Response {
    /// The edited head. If `body` is set, the caller must rewrite its framing headers.
    pub head: ResponseHead,
    /// A replacement for the service's body.
    pub body: Option<Bytes>,
}

type Called = Result<(ResponseVerdict, Subject), Failed>;

/// A validated verdict.
#[derive(PartialEq, Eq)]
enum Step {
    Next,
    ReadBody { allows_partial: bool },
    Observe,
}

impl Exchange {
    /// Runs the response hooks in reverse order, or until one of them [retries](Exchange::retry).
    pub async fn on_response(
        &mut self,
        head: ResponseHead,
        body: &mut impl ReadBody,
    ) -> Result<Response, PluginError> {
        self.collect_state();
        let chain = self.chain.clone();
        let retries = self.retries.take();
        let mut observers = Vec::new();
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
            // Several ranges would hide the content's type, by which a plugin decides what to edit.
            if plugin.contract == Contract::V2 && !response.head.headers.contains_key(CONTENT_RANGE) {
                self.require_whole(plugin, &response.head)?;
            }
            let mut seen = Seen::default();
            let mut step = if plugin.hooks.contains(Hook::Response) {
                let subject = self.subject(Hook::Response, &response);
                let call = |retryable| on_response(plugin, Subject { retryable, ..subject });
                let mut called = Exchange::retryable(retries.as_deref(), i, call).await;
                if let Ok((_, subject)) = &mut called
                    && self.accept_retry(i, subject, response.head.status)
                {
                    return Ok(response);
                }
                if let Ok((verdict, subject)) = &mut called
                    && self.may_decide_otherwise(plugin, &response.head, verdict, subject)
                    && let Some(repeated) = Box::pin(self.repeat(plugin, &response.head, subject)).await?
                {
                    called = repeated;
                }
                if let Ok((verdict, subject)) = &called {
                    seen = subject.seen;
                    if subject.pins_instance() && !matches!(verdict, ResponseVerdict::Respond(_)) {
                        self.prepare(plugin, &mut response, body, seen, true)?;
                    }
                }
                self.commit(plugin, called, &mut response, body, None)?
            } else if plugin.hooks.contains(Hook::ResponseBody) {
                Step::ReadBody { allows_partial: false }
            } else {
                Step::Observe
            };
            if let Step::ReadBody { allows_partial } = step
                && self.may_have_body(&response)
            {
                self.prepare(plugin, &mut response, body, seen, allows_partial)?;
                let hook = self.on_response_body(
                    (i, plugin),
                    &mut response,
                    body,
                    (seen, allows_partial),
                    retries.as_deref(),
                );
                step = Box::pin(hook).await?;
                if self.retry.is_some() {
                    return Ok(response);
                }
            }
            if step == Step::Observe && !response.head.status.is_informational() {
                observers.push(plugin.clone());
            }
        }
        if let Some(head) = &self.head
            && !observers.is_empty()
        {
            self.observer = Some(Observer::start(observers, head.clone()));
        }
        Ok(response)
    }

    fn may_have_body(&self, response: &Response) -> bool {
        let status = response.head.status;
        let is_head = self.head.as_ref().is_some_and(|request| request.method == Method::HEAD);
        !is_head && !status.is_informational() && !is_bodiless(status)
    }

    /// Whether the response is a range of bytes that the client chose.
    fn is_range(&self, response: &ResponseHead) -> bool {
        response.status == StatusCode::PARTIAL_CONTENT
            && (metadata::is_byte_range(&response.headers) || !response.headers.contains_key(CONTENT_RANGE))
            && self.head.as_ref().is_some_and(|request| request.headers.contains_key(RANGE))
    }

    /// Whether a plugin that edits bodies has decided by a coding or a status that the client chose.
    fn may_decide_otherwise(
        &self,
        plugin: &Version,
        response: &ResponseHead,
        verdict: &ResponseVerdict,
        subject: &Subject,
    ) -> bool {
        let seen = subject.seen;
        (plugin.hooks.contains(Hook::ResponseBody) || plugin.hooks.contains(Hook::Transform))
            && !matches!(verdict, ResponseVerdict::Respond(_))
            && (seen.coding && plain::can_decode(&response.headers)
                || seen.status && !seen.range && !wants_body(verdict, subject) && self.is_range(response))
    }

    /// Calls `on-response` with the head of the plain, whole response. Returns `None` if the `first` call stands.
    async fn repeat(
        &mut self,
        plugin: &Version,
        response: &ResponseHead,
        first: &mut Subject,
    ) -> Result<Option<Called>, PluginError> {
        let is_range = !first.seen.range && self.is_range(response);
        let transforms = first.pins_instance();
        plugin.release(first.take_instance());
        let subject = |head| Subject::response(Hook::Response, self.head.clone(), head);
        let plain = plain::head(response, is_range);
        let mut called = on_response(plugin, subject(&plain)).await;
        if let Ok((verdict, second)) = &mut called {
            if !wants_body(verdict, second) {
                // It transforms only encoded bodies, and needs an instance again.
                return Ok(if transforms {
                    Some(on_response(plugin, subject(response)).await)
                } else {
                    None
                });
            }
            second.seen.coding = false;
            if is_range {
                plugin.release(second.take_instance());
                self.require_whole(plugin, response)?;
            }
        }
        Ok(Some(called))
    }

    /// Fails for a range. The caller may then request the whole response.
    fn require_whole(&mut self, plugin: &Version, response: &ResponseHead) -> Result<(), PluginError> {
        if !self.is_range(response) {
            return Ok(());
        }
        let Some(request) = &self.head else { return Ok(()) };
        if !request.method.is_safe() || std::mem::replace(&mut self.wants_whole_body, true) {
            plugin.record(&Failed::new(
                Cause::Error,
                "cannot get a whole body: the service responded with 206",
            ));
        }
        Err(PluginError::Failed)
    }

    /// Sees to it that a plugin gets a whole body, and a plain one if it `streams`. `on_error` does not apply, since a
    /// client could otherwise bypass the plugin.
    fn prepare(
        &mut self,
        plugin: &Arc<Version>,
        response: &mut Response,
        source: &mut impl ReadBody,
        seen: Seen,
        streams: bool,
    ) -> Result<(), PluginError> {
        if !seen.range {
            self.require_whole(plugin, &response.head)?;
        }
        if streams
            && let Some(decoder) = plugin.require(plain::decoder(plugin, &response.head.headers, seen))?
        {
            if self.may_have_body(response) {
                plugin.require(EditedBody { source, replacement: &mut response.body }.transform(decoder))?;
            }
            edit_headers(
                Arc::make_mut(&mut response.head.headers),
                vec![Edit::Remove(CONTENT_ENCODING)],
                true,
            );
        }
        Ok(())
    }

    /// Calls the hook with a decoded copy of an encoded body. Unless it edits that, the client gets the original.
    async fn call_with_body(
        &self,
        plugin: &Version,
        response: &mut Response,
        source: &mut impl ReadBody,
        received: &mut Buffered,
        (seen, retryable): (Seen, Retryable),
    ) -> Called {
        let encoded_len = received.data.len();
        let is_encoded = !seen.coding && metadata::coding(&response.head.headers).is_some();
        let mut subject = Subject { retryable, ..self.subject(Hook::ResponseBody, response) };
        let mut is_decoded = false;
        let max = plugin.config.max_body.0 as usize;
        if is_encoded
            && let Some((headers, data)) =
                plain::decode(&response.head.headers, received.data.clone(), max).await
        {
            subject.overlay = HeaderOverlay::new(headers);
            received.data = data;
            is_decoded = true;
        }
        let subject = subject.with_body(&received.data, received.is_partial);
        let params = (handle(), handle(), received.data.clone());
        let call = plugin.call(subject, |exports| exports.response_body, params);
        let (verdict, subject) = received.during(plugin, call).await?;
        let is_edited = subject.pins_instance() || subject.new_body().is_some();
        if is_decoded
            && (is_edited || subject.overlay.edits.iter().any(|edit| edit.name() == CONTENT_ENCODING))
        {
            edit_headers(
                Arc::make_mut(&mut response.head.headers),
                vec![Edit::Remove(CONTENT_ENCODING)],
                true,
            );
            match source.stream().filter(|stream| response.body.is_none() && stream.has_trailers()) {
                Some(stream) => stream.splice(encoded_len, &received.data),
                None => response.body = Some(received.data.clone()),
            }
        } else if is_encoded && !is_decoded && !subject.seen.handles_coding() && subject.retry().is_none() {
            // It has taken the encoded bytes for the content.
            return Err(plain::undecodable());
        }
        Ok((verdict, subject))
    }

    async fn on_response_body(
        &mut self,
        (at, plugin): (usize, &Arc<Version>),
        response: &mut Response,
        source: &mut impl ReadBody,
        (seen, allows_partial): (Seen, bool),
        retries: Option<&dyn Retries>,
    ) -> Result<Step, PluginError> {
        let mut body = EditedBody { source, replacement: &mut response.body };
        let called = match body.buffer(plugin, allows_partial).await {
            Ok(Ok(mut received)) => {
                let mut called = Exchange::retryable(retries, at, |retryable| {
                    self.call_with_body(plugin, response, source, &mut received, (seen, retryable))
                })
                .await;
                if let Ok((_, subject)) = &mut called
                    && self.accept_retry(at, subject, response.head.status)
                {
                    return Ok(Step::Next);
                }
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
        called: Called,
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
            response.head.status = status;
            response.head.headers = Arc::new(headers);
            response.body = Some(body);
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
        let head = if instance.is_some() && self.may_have_body(response) { self.head.clone() } else { None };
        let is_service_body = response.body.is_none() && self.may_have_body(response);
        let mut body = EditedBody { source, replacement: &mut response.body };
        if let Some((received, new)) =
            received.zip(new).filter(|(received, new)| !received.is_partial || received.data != new)
        {
            // A gRPC response has its status in the trailers.
            match body.source.stream().filter(|stream| is_service_body && stream.has_trailers()) {
                Some(stream) => stream.splice(received.data.len(), &new),
                None => body.replace(received, new),
            }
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
        metadata::edited(headers);
    }
    for edit in edits {
        edit.apply(headers);
    }
}

fn wants_body(verdict: &ResponseVerdict, subject: &Subject) -> bool {
    matches!(verdict, ResponseVerdict::ReadBody) || subject.pins_instance()
}

async fn on_response(plugin: &Version, subject: Subject) -> Called {
    match plugin.contract {
        Contract::V1 => {
            let next = |()| Ok(ResponseVerdict::Next);
            plugin.call_with(subject, |exports| exports.response_v1, (handle(),), next).await
        }
        Contract::V2 => plugin.call(subject, |exports| exports.response, (handle(), handle())).await,
    }
}
