//! One pass through the request hooks: `on-request`, `on-request-body` and `on-connect`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::uri::PathAndQuery;
use http::{HeaderMap, Method};
use piko_body::metadata::DIGESTS;
use piko_wire::header_log::{Author, Edit, HeaderLog, Recipient};
use piko_wire::headers::is_basic_auth;
use smol_str::SmolStr;

use super::body::{BodyError, Buffered, EditedBody, HookInput, ReadBody};
use super::plain::{self, PluginDecoder};
use super::state::Exchange;
use super::transform::Transform;
use crate::call::failure::{Failed, PluginError};
use crate::call::subject::{Changes, Fallbacks, Subject};
use crate::contract::bindings::api::types::{Admission, Response, Verdict};
use crate::contract::head::RequestHead;
use crate::contract::hooks::Hook;
use crate::contract::overlay::{HeaderOverlay, LocalResponse};
use crate::instances::exports::handle;
use crate::instances::instance::Instance;
use crate::load::component::Contract;
use crate::node::log_limit::truncate;
use crate::version::Version;

/// The chain's decision on a request.
pub enum Outcome {
    /// The request continues with these changes.
    Next {
        /// The header edits, in order. [`super::RequestHooks`] appends them to its log instead.
        edits: Vec<Edit>,
        /// The target endpoint, or `None` if neither the client nor a plugin has named one.
        endpoint: Option<SmolStr>,
        /// Any other changes.
        rewrite: Option<Box<Rewrite>>,
    },
    /// A plugin responded. The request reaches neither later plugins nor an upstream.
    Answer(LocalResponse),
    /// The request is rejected.
    Failed(PluginError),
}

/// Changes to a request beyond its headers and endpoint. `None` leaves a part unchanged.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "named as in the contract")]
pub struct Rewrite {
    pub method: Option<Method>,
    pub target: Option<PathAndQuery>,
    pub body: Option<Bytes>,
    pub fallbacks: Option<Fallbacks>,
}

/// A validated verdict.
enum Step {
    Next,
    ReadBody { allows_partial: bool },
    Respond(Box<LocalResponse>),
}

/// How far a pass goes, unless a plugin responds or fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    LastPlugin,
    /// The pass stops after a change that the policies must check, and before a plugin that needs a checkpoint.
    NodeHasWork,
}

/// The request on its way through the chain.
struct Pass<'a> {
    exchange: &'a mut Exchange,
    /// The request as the next hook gets it, unless `is_stale`.
    head: Arc<RequestHead>,
    client_headers: Arc<HeaderMap>,
    edits: &'a mut HeaderLog,
    /// Whether `head` lacks the latest edits. The headers are copied only when a later hook needs them.
    is_stale: bool,
    rewrite: Option<Box<Rewrite>>,
    /// A replacement for the whole body.
    body: Option<Bytes>,
    /// Whether the last plugin has changed something that policies depend on, or has set fallbacks.
    is_changed: bool,
}

/// Runs the next plugins. `head` has the client's headers, to which the hooks add their `edits`.
pub(super) async fn run(
    exchange: &mut Exchange,
    edits: &mut HeaderLog,
    mut head: RequestHead,
    body: &mut impl ReadBody,
    until: Until,
) -> Outcome {
    let chain = exchange.chain.clone();
    let mut is_read_later = exchange.head.is_some() || chain.may_reroute;
    if exchange.head.is_some() || exchange.authenticated.is_some() {
        head.state = exchange.latest_state();
    }

    let mut pass = Pass::new(exchange, edits, head);
    let mut stopped = None;
    while let Some(position) = pass.exchange.next_plugin() {
        let plugin = &chain.plugins[position];
        // A plugin without a request hook is visited too, so that its later hooks run.
        pass.exchange.visit(position);
        pass.exchange.last = position;
        is_read_later |= reads_request_later(plugin);

        match pass.run_plugin(plugin, body).await {
            Ok(None) => {}
            Ok(Some(response)) => {
                pass.exchange.responder = Some(position);
                stopped = Some(Outcome::Answer(*response));
                break;
            }
            Err(error) => {
                stopped = Some(Outcome::Failed(error));
                break;
            }
        }
        if until == Until::NodeHasWork && pass.needs_node() {
            break;
        }
        if pass.is_changed {
            // The plugin may have chosen another endpoint, whose plugins must run too.
            pass.is_changed = false;
            pass.exchange.enter(pass.head.endpoint.as_ref(), &[]);
        }
    }

    // The head is kept only if a later hook or the node will read it.
    let keeps_head = is_read_later
        || pass.exchange.started.is_some()
        || pass.head.state.is_some()
        || pass.exchange.written.is_some();
    if keeps_head {
        pass.refresh_head();
    }

    let mut rewrite = pass.rewrite.take();
    if pass.body.is_some() {
        rewrite.get_or_insert_default().body = pass.body.take();
    }
    let endpoint = pass.head.endpoint.clone();
    drop(pass);
    if !keeps_head {
        exchange.head = None;
    }
    stopped.unwrap_or(Outcome::Next { edits: Vec::new(), endpoint, rewrite })
}

/// Whether the plugin has a hook for the response that can read the request.
fn reads_request_later(plugin: &Version) -> bool {
    (plugin.contract == Contract::V2 && plugin.hooks.sees_response())
        || plugin.hooks.contains(Hook::LocalResponse)
}

/// The exchange keeps the head even if the request is canceled, because `on-complete` needs it.
impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.exchange.head = Some(self.head.clone());
    }
}

impl<'a> Pass<'a> {
    fn new(exchange: &'a mut Exchange, edits: &'a mut HeaderLog, head: RequestHead) -> Pass<'a> {
        let mut pass = Pass {
            exchange,
            client_headers: head.headers.clone(),
            head: Arc::new(head),
            is_stale: edits.may_change_view(Recipient::RequestHook),
            edits,
            rewrite: None,
            body: None,
            is_changed: false,
        };
        pass.refresh_head();
        pass
    }

    /// Whether the node has work to do before the next plugin may run.
    fn needs_node(&self) -> bool {
        self.is_changed || self.exchange.way.may_have_foreign() || self.exchange.next_retrier().is_some()
    }

    /// Runs one plugin. Returns its response, if it has one.
    async fn run_plugin(
        &mut self,
        plugin: &Arc<Version>,
        body: &mut impl ReadBody,
    ) -> Result<Option<Box<LocalResponse>>, PluginError> {
        let step = if self.head.connection.is_some() && plugin.hooks.contains(Hook::Connect) {
            let called = Box::pin(on_connect(plugin, self.subject(Hook::Connect))).await;
            self.commit(plugin, called, body, HookInput::HeadOnly)?
        } else if !self.exchange.waivers.try_skip(self.exchange.last) && plugin.hooks.contains(Hook::Request)
        {
            let subject = self.request_subject(plugin);
            let params = (handle(),);
            let called = match plugin.contract {
                Contract::V1 => {
                    plugin
                        .call_with(
                            subject,
                            |exports| exports.request_v1,
                            params,
                            |(verdict,)| Ok(verdict.into()),
                        )
                        .await
                }
                Contract::V2 => plugin.call(subject, |exports| exports.request, params).await,
            };
            self.commit(plugin, called, body, HookInput::HeadOnly)?
        } else if plugin.hooks.contains(Hook::RequestBody) {
            Step::ReadBody { allows_partial: false }
        } else {
            Step::Next
        };

        let step = match step {
            Step::ReadBody { allows_partial } => {
                Box::pin(self.on_request_body(plugin, body, allows_partial)).await?
            }
            step => step,
        };
        Ok(if let Step::Respond(response) = step { Some(response) } else { None })
    }

    /// Buffers the body and calls `on-request-body`.
    async fn on_request_body(
        &mut self,
        plugin: &Arc<Version>,
        source: &mut impl ReadBody,
        allows_partial: bool,
    ) -> Result<Step, PluginError> {
        if !plugin.hooks.contains(Hook::RequestBody) {
            return skip_or_reject(plugin, Failed::missing_hook(Hook::RequestBody));
        }
        let mut body = EditedBody { source, replacement: &mut self.body };
        let received = match body.buffer(plugin, allows_partial).await {
            Ok(Ok(received)) => received,
            Ok(Err(BodyError::TooLarge)) => return Err(PluginError::BodyTooLarge),
            Ok(Err(BodyError::Unreadable)) => return Err(PluginError::BodyUnreadable),
            Err(failed) => return skip_or_reject(plugin, failed),
        };

        let subject = received.describe_in(self.subject(Hook::RequestBody));
        let call = plugin.call(subject, |exports| exports.request_body, (handle(), received.data.clone()));
        let called = received.during(plugin, call).await;
        self.commit(plugin, called, source, HookInput::Body(&received))
    }

    fn subject(&mut self, hook: Hook) -> Subject {
        self.refresh_head();
        Subject::request(hook, &self.head)
    }

    /// Returns the subject for `on-request`. A plugin that repeats the check of its `on-authenticate` there gets back
    /// the credential that it or the node has removed.
    fn request_subject(&mut self, plugin: &Version) -> Subject {
        let mut subject = self.subject(Hook::Request);
        if !plugin.hooks.authenticate_replaces_request() {
            return subject;
        }
        let position = self.exchange.last;
        if self.exchange.waivers.has_allowed(position)
            && let Some(authenticated) = &self.exchange.authenticated
        {
            subject.overlay = HeaderOverlay::new(authenticated.headers.clone());
        } else if self.exchange.waivers.is_named(position)
            && let Some(name) = &plugin.reserved_headers.key
            && !self.head.headers.contains_key(name)
        {
            let mut headers = HeaderMap::clone(&self.head.headers);
            // A password is for another guard.
            for value in self.client_headers.get_all(name).iter().filter(|value| !is_basic_auth(value)) {
                headers.append(name, value.clone());
            }
            subject.overlay = HeaderOverlay::new(Arc::new(headers));
        }
        subject
    }

    /// Applies the latest header edits to `head`.
    fn refresh_head(&mut self) {
        if self.is_stale {
            self.is_stale = false;
            let headers = self.edits.view(HeaderMap::clone(&self.client_headers), Recipient::RequestHook);
            Arc::make_mut(&mut self.head).headers = Arc::new(headers);
        }
    }

    /// Validates a call's verdict and takes over its edits.
    fn commit(
        &mut self,
        plugin: &Arc<Version>,
        called: Result<(Verdict, Subject), Failed>,
        source: &mut impl ReadBody,
        input: HookInput<'_>,
    ) -> Result<Step, PluginError> {
        let checked =
            called.and_then(|(verdict, subject)| Ok((validate(plugin, verdict, &subject)?, subject)));
        let Some((step, mut subject)) = plugin.settle(checked)? else { return Ok(Step::Next) };
        let responds = matches!(step, Step::Respond(_));
        let transforms_source = subject.pins_instance() && !responds && subject.new_body().is_none();
        let decoder = if transforms_source {
            plugin.require(plain::decoder(plugin, &self.head.headers, subject.seen))?
        } else {
            None
        };

        // A call that responds keeps its state and its edits to the response, but not those to the request.
        subject.commit_state(&mut self.head);
        if let Some(changes) = &mut subject.changes {
            self.exchange.response_edits.append(&mut changes.response_headers.edits);
        }
        let instance = subject.take_instance();
        if responds {
            plugin.release(instance);
            return Ok(step);
        }

        let received = input.body();
        if instance.is_some() || received.zip(subject.new_body()).is_some_and(|(old, new)| old.data != new) {
            self.remove_body_metadata(decoder.is_some());
        }
        self.record_additions(plugin, &mut subject);
        if self.head.endpoint != subject.endpoint {
            Arc::make_mut(&mut self.head).endpoint = subject.endpoint;
            self.is_changed = true;
        }

        let Some(mut changes) = subject.changes else { return Ok(step) };
        if let Some(chosen) = changes.upstream.take() {
            self.exchange.upstream = Some(Box::new(chosen));
        }
        self.rewrite_head(&mut changes);
        let replaced = received.zip(changes.body);
        if replaced.is_some() || instance.is_some() {
            self.edit_body(plugin, source, replaced, instance, decoder)?;
        }
        Ok(step)
    }

    /// Replaces the bytes that a call has received with its new ones, and then starts the transform for which it
    /// has pinned `instance`.
    fn edit_body(
        &mut self,
        plugin: &Arc<Version>,
        source: &mut impl ReadBody,
        replaced: Option<(&Buffered, Bytes)>,
        instance: Option<Box<Instance>>,
        decoder: Option<PluginDecoder>,
    ) -> Result<(), PluginError> {
        self.is_changed = true;
        self.rewrite.get_or_insert_default();
        source.before_edit();
        if instance.is_some() {
            self.refresh_head();
        }

        let mut body = EditedBody { source, replacement: &mut self.body };
        if let Some((received, new)) = replaced {
            body.replace(received, new);
        }
        match instance {
            Some(instance) if !body.is_empty() => {
                if let Some(decoder) = decoder {
                    plugin.settle(body.transform(decoder))?;
                }
                let written = self.exchange.written.get_or_insert_default().clone();
                let transform = Transform::new(plugin.clone(), instance, self.head.clone(), written);
                plugin.settle(body.transform(transform))?;
            }
            unused => plugin.release(unused),
        }
        Ok(())
    }

    /// Removes the headers that describe the body as it was before a plugin's edit.
    fn remove_body_metadata(&mut self, is_decoded: bool) {
        for name in DIGESTS {
            self.edits.record(Author::Node, Edit::Remove(name));
        }
        if is_decoded {
            self.edits.record(Author::Node, Edit::Remove(CONTENT_ENCODING));
        }
        self.is_stale = true;
    }

    /// Records the call's header edits, and whatever else may have to be withheld from another endpoint.
    fn record_additions(&mut self, plugin: &Version, subject: &mut Subject) {
        let position = self.exchange.last;
        // A plugin can become foreign only in a later attempt, or because of what a token permits.
        let may_become_foreign = self.exchange.chain.may_reroute || self.head.claims.is_some();
        for edit in std::mem::take(&mut subject.overlay.edits) {
            if may_become_foreign
                && edit.added().is_some_and(|(_, value)| plugin.has_secret(value.as_bytes(), &self.head))
            {
                self.edits.record_credential(Author::Plugin(position), edit);
            } else {
                self.edits.record(Author::Plugin(position), edit);
            }
            self.is_stale = true;
        }

        if !may_become_foreign {
            return;
        }
        if let Some(changes) = &subject.changes {
            let target = changes.target.as_ref().map_or("", PathAndQuery::as_str);
            let body = changes.body.as_deref().unwrap_or_default();
            let has_secret = |text: &[u8]| plugin.has_secret(text, &self.head);
            self.exchange.additions.record(position, has_secret, &self.head.target, target, body);
        }
        if subject.has_set_endpoint
            && let Some(endpoint) = &subject.endpoint
        {
            self.exchange.way.record_choice(position, endpoint);
        }
    }

    /// Takes over the call's method, target and fallbacks.
    fn rewrite_head(&mut self, changes: &mut Changes) {
        if changes.method.is_none() && changes.target.is_none() && changes.fallbacks.is_none() {
            return;
        }
        self.is_changed = true;
        let head = Arc::make_mut(&mut self.head);
        let rewrite = self.rewrite.get_or_insert_default();
        if let Some(method) = changes.method.take() {
            head.method = method.clone();
            rewrite.method = Some(method);
        }
        if let Some(target) = changes.target.take() {
            head.target = target.as_str().into();
            rewrite.target = Some(target);
        }
        if let Some(fallbacks) = changes.fallbacks.take() {
            rewrite.fallbacks = Some(fallbacks);
        }
    }
}

fn validate(plugin: &Version, verdict: Verdict, subject: &Subject) -> Result<Step, Failed> {
    match verdict {
        Verdict::Next => Ok(Step::Next),
        Verdict::ReadBody => Ok(Step::ReadBody { allows_partial: subject.allows_partial() }),
        Verdict::Respond(response) => Ok(Step::Respond(Box::new(plugin.check_response(response)?))),
    }
}

/// Records a failure and applies `on_error`, which either skips the plugin or rejects the request.
fn skip_or_reject(plugin: &Version, failed: Failed) -> Result<Step, PluginError> {
    plugin.settle::<()>(Err(failed))?;
    Ok(Step::Next)
}

/// Calls `on-connect`. A refusal becomes a 403, whose JSON `piko forward` shows.
async fn on_connect(plugin: &Version, subject: Subject) -> Result<(Verdict, Subject), Failed> {
    let (admission, subject) = plugin.call(subject, |exports| exports.connect, (handle(),)).await?;
    let Admission::Deny(reason) = admission else { return Ok((Verdict::Next, subject)) };
    let body = serde_json::json!({ "error": truncate(&plugin.redact(&reason)) }).to_string().into_bytes();
    let headers = vec![("content-type".into(), "application/json".into())];
    Ok((Verdict::Respond(Response { status: 403, headers, body }), subject))
}
