//! The response hooks: `on-response` and `on-response-body`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_RANGE, RANGE};
use http::{HeaderMap, Method, StatusCode};
use piko_body::metadata;

use super::body::{BodyError, Buffered, EditedBody, HookInput, ReadBody};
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
use crate::instances::instance::Instance;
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

/// A call of `on-response-body` that is about to be made.
struct BodyCall<'a> {
    position: usize,
    plugin: &'a Arc<Version>,
    /// What the plugin's `on-response` has read.
    seen: Seen,
    allows_partial: bool,
    retries: Option<&'a dyn Retries>,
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
        self.set_head_endpoint(Some(&head.endpoint));

        let mut response = Response { head, body: None };
        for (position, plugin) in chain.plugins.iter().enumerate().rev() {
            if !self.visited.contains(position) || !plugin.hooks.sees_response() {
                continue;
            }
            // Several ranges would hide the content's type, by which a plugin decides what to edit.
            if plugin.contract == Contract::V2 && !response.head.headers.contains_key(CONTENT_RANGE) {
                self.require_whole(plugin, &response.head)?;
            }

            // The verdict on the head decides whether the plugin reads or observes the body.
            let mut seen = Seen::default();
            let mut step = if plugin.hooks.contains(Hook::Response) {
                let subject = self.subject(Hook::Response, &response);
                let call = |retryable| on_response(plugin, Subject { retryable, ..subject });
                let mut called = Exchange::retryable(retries.as_deref(), position, call).await;
                if let Ok((_, subject)) = &mut called
                    && self.accept_retry(position, subject, response.head.status)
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
                        self.prepare_stream(plugin, &mut response, body, seen)?;
                    }
                }
                self.commit(plugin, called, &mut response, body, HookInput::HeadOnly)?
            } else if plugin.hooks.contains(Hook::ResponseBody) {
                Step::ReadBody { allows_partial: false }
            } else {
                Step::Observe
            };

            if let Step::ReadBody { allows_partial } = step
                && self.may_have_body(&response)
            {
                if allows_partial {
                    self.prepare_stream(plugin, &mut response, body, seen)?;
                } else {
                    self.prepare_whole(plugin, &response.head, seen)?;
                }
                let call = BodyCall { position, plugin, seen, allows_partial, retries: retries.as_deref() };
                step = Box::pin(self.on_response_body(call, &mut response, body)).await?;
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

    /// Whether a plugin that edits bodies has decided by a coding or a status that the client chose, with
    /// `Accept-Encoding` or `Range`. Its call must then be repeated, or the client could bypass the plugin.
    fn may_decide_otherwise(
        &self,
        plugin: &Version,
        response: &ResponseHead,
        verdict: &ResponseVerdict,
        subject: &Subject,
    ) -> bool {
        let seen = subject.seen;
        let edits_bodies =
            plugin.hooks.contains(Hook::ResponseBody) || plugin.hooks.contains(Hook::Transform);
        if !edits_bodies || matches!(verdict, ResponseVerdict::Respond(_)) {
            return false;
        }
        if seen.coding && plain::can_decode(&response.headers) {
            return true;
        }
        seen.status && !seen.range && !wants_body(verdict, subject) && self.is_range(response)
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
                if !transforms {
                    return Ok(None);
                }
                // The plugin transforms only encoded bodies, and the instance of its first call has been released.
                return Ok(Some(on_response(plugin, subject(response)).await));
            }
            // This call has seen a head without the coding, so the body must be decoded for it.
            second.seen.coding = false;
            if is_range {
                plugin.release(second.take_instance());
                self.require_whole(plugin, response)?;
            }
        }
        Ok(Some(called))
    }

    /// Fails if the response is a range. The caller may then request the whole response, once and only for a safe
    /// method. In any other case, the failure counts as the plugin's.
    fn require_whole(&mut self, plugin: &Version, response: &ResponseHead) -> Result<(), PluginError> {
        if !self.is_range(response) {
            return Ok(());
        }
        let Some(request) = &self.head else { return Ok(()) };
        if request.method.is_safe() && !self.wants_whole_body {
            self.wants_whole_body = true;
        } else {
            plugin.record(&Failed::new(
                Cause::Error,
                "cannot get a whole body: the service responded with 206",
            ));
        }
        Err(PluginError::Failed)
    }

    /// Fails for a range, unless the plugin handles ranges itself. `on_error` does not apply, since a client could
    /// otherwise bypass the plugin.
    fn prepare_whole(
        &mut self,
        plugin: &Version,
        response: &ResponseHead,
        seen: Seen,
    ) -> Result<(), PluginError> {
        if seen.range { Ok(()) } else { self.require_whole(plugin, response) }
    }

    /// Sees to it that a plugin which reads the body as it streams gets a whole and plain one. `on_error` does not
    /// apply, since a client could otherwise bypass the plugin.
    fn prepare_stream(
        &mut self,
        plugin: &Arc<Version>,
        response: &mut Response,
        source: &mut impl ReadBody,
        seen: Seen,
    ) -> Result<(), PluginError> {
        self.prepare_whole(plugin, &response.head, seen)?;
        let decoder = plugin.require(plain::decoder(plugin, &response.head.headers, seen))?;
        let Some(decoder) = decoder else { return Ok(()) };
        if self.may_have_body(response) {
            plugin.require(EditedBody { source, replacement: &mut response.body }.transform(decoder))?;
        }
        mark_decoded(&mut response.head);
        Ok(())
    }

    /// Calls `on-response-body`, with a decoded copy of an encoded body. Unless the plugin edits that copy, the client
    /// gets the original.
    async fn call_with_body(
        &self,
        plugin: &Version,
        response: &mut Response,
        source: &mut impl ReadBody,
        received: &mut Buffered,
        seen: Seen,
        retryable: Retryable,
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

        let subject = received.describe_in(subject);
        let params = (handle(), handle(), received.data.clone());
        let call = plugin.call(subject, |exports| exports.response_body, params);
        let (verdict, subject) = received.during(plugin, call).await?;

        let is_edited = subject.pins_instance() || subject.new_body().is_some();
        if is_decoded
            && (is_edited || subject.overlay.edits.iter().any(|edit| edit.name() == CONTENT_ENCODING))
        {
            mark_decoded(&mut response.head);
            match source.stream() {
                // Splicing keeps the trailers.
                Some(stream) if response.body.is_none() && stream.has_trailers() => {
                    stream.splice(encoded_len, &received.data)
                }
                _ => response.body = Some(received.data.clone()),
            }
        } else if is_encoded && !is_decoded && !subject.seen.handles_coding() && subject.retry().is_none() {
            // The plugin has mistaken the encoded bytes for the content.
            return Err(plain::undecodable());
        }
        Ok((verdict, subject))
    }

    /// Buffers the body and calls `on-response-body`.
    async fn on_response_body(
        &mut self,
        call: BodyCall<'_>,
        response: &mut Response,
        source: &mut impl ReadBody,
    ) -> Result<Step, PluginError> {
        let BodyCall { position, plugin, seen, allows_partial, retries } = call;
        let mut body = EditedBody { source, replacement: &mut response.body };
        let mut received = match body.buffer(plugin, allows_partial).await {
            Ok(Ok(received)) => received,
            Ok(Err(BodyError::TooLarge)) => {
                return skip_or_reject(
                    plugin,
                    Failed::new(Cause::Error, "the response body exceeds max_body"),
                );
            }
            Ok(Err(BodyError::Unreadable)) => return Err(PluginError::BodyUnreadable),
            Err(failed) => return skip_or_reject(plugin, failed),
        };

        let mut called = Exchange::retryable(retries, position, |retryable| {
            self.call_with_body(plugin, response, source, &mut received, seen, retryable)
        })
        .await;
        if let Ok((_, subject)) = &mut called
            && self.accept_retry(position, subject, response.head.status)
        {
            return Ok(Step::Next);
        }
        self.commit(plugin, called, response, source, HookInput::Body(&received))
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
        input: HookInput<'_>,
    ) -> Result<Step, PluginError> {
        let checked =
            called.and_then(|(verdict, subject)| Ok((validate(plugin, verdict, &subject)?, subject)));
        let Some(((step, reply), mut subject)) = plugin.settle(checked)? else { return Ok(Step::Next) };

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
        let replaced = input.body().zip(subject.changes.and_then(|changes| changes.body));
        let edits = subject.overlay.into_edits();
        let is_body_edited = (instance.is_some() && !response.head.status.is_informational())
            || replaced.as_ref().is_some_and(|(received, new)| received.data != new);
        if is_body_edited || !edits.is_empty() {
            edit_headers(Arc::make_mut(&mut response.head.headers), edits, is_body_edited);
        }

        if let Some((received, new)) = replaced {
            self.replace_body(response, source, received, new);
        }
        if let Some(instance) = instance {
            self.start_transform(plugin, instance, response, source)?;
        }
        Ok(step)
    }

    /// Replaces the bytes that a call has received with its `new` ones.
    fn replace_body(
        &self,
        response: &mut Response,
        source: &mut impl ReadBody,
        received: &Buffered,
        new: Bytes,
    ) {
        if received.is_partial && received.data == new {
            return;
        }
        let is_service_body = response.body.is_none() && self.may_have_body(response);
        let mut body = EditedBody { source, replacement: &mut response.body };
        match body.source.stream() {
            // Splicing keeps the trailers, in which a gRPC response has its status.
            Some(stream) if is_service_body && stream.has_trailers() => {
                stream.splice(received.data.len(), &new)
            }
            _ => body.replace(received, new),
        }
    }

    /// Streams the body through the instance that a call has pinned, or releases the instance if there is no body.
    fn start_transform(
        &mut self,
        plugin: &Arc<Version>,
        instance: Box<Instance>,
        response: &mut Response,
        source: &mut impl ReadBody,
    ) -> Result<(), PluginError> {
        let head = match &self.head {
            Some(head) if self.may_have_body(response) => head.clone(),
            _ => {
                plugin.release(Some(instance));
                return Ok(());
            }
        };
        let written = self.written.get_or_insert_default().clone();
        let transform = Transform::new(plugin.clone(), instance, head, written);
        plugin.settle(EditedBody { source, replacement: &mut response.body }.transform(transform))?;
        Ok(())
    }
}

/// Applies a call's header edits. If the call has edited the body too, first removes the headers that describe the old
/// body.
pub(super) fn edit_headers(headers: &mut HeaderMap, edits: Vec<Edit>, is_body_edited: bool) {
    if is_body_edited {
        metadata::edited(headers);
    }
    for edit in edits {
        edit.apply(headers);
    }
}

/// Updates a head for a body whose content coding has been removed.
fn mark_decoded(head: &mut ResponseHead) {
    let headers = Arc::make_mut(&mut head.headers);
    metadata::edited(headers);
    Edit::Remove(CONTENT_ENCODING).apply(headers);
}

/// Returns the next step for a verdict, and the response that replaces the service's if the plugin has made one.
fn validate(
    plugin: &Version,
    verdict: ResponseVerdict,
    subject: &Subject,
) -> Result<(Step, Option<LocalResponse>), Failed> {
    let require = |hook| if plugin.hooks.contains(hook) { Ok(()) } else { Err(Failed::missing_hook(hook)) };
    match verdict {
        ResponseVerdict::Next => Ok((Step::Next, None)),
        ResponseVerdict::ReadBody => {
            require(Hook::ResponseBody)?;
            Ok((Step::ReadBody { allows_partial: subject.allows_partial() }, None))
        }
        ResponseVerdict::ObserveBody => {
            require(Hook::ResponseChunk)?;
            Ok((Step::Observe, None))
        }
        ResponseVerdict::Respond(reply) => Ok((Step::Next, Some(plugin.check_response(reply)?))),
    }
}

/// Records a failure and applies `on_error`, which either skips the plugin or rejects the response.
fn skip_or_reject(plugin: &Version, failed: Failed) -> Result<Step, PluginError> {
    plugin.settle::<()>(Err(failed))?;
    Ok(Step::Next)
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
