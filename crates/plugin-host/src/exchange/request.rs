//! The request hooks: `on-request`, `on-request-body` and `on-connect`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Method};
use piko_body::metadata::DIGESTS;
use smol_str::SmolStr;

use super::body::{BodyError, Buffered, EditedBody, ReadBody};
use super::plain;
use super::state::Exchange;
use super::transform::Transform;
use crate::call::failure::{Failed, PluginError};
use crate::call::subject::{Changes, Fallbacks, Subject};
use crate::chain::Chain;
use crate::contract::bindings::api::types::{Admission, Response, Verdict};
use crate::contract::head::RequestHead;
use crate::contract::hooks::Hook;
use crate::contract::overlay::{Edit, LocalResponse};
use crate::instances::exports::handle;
use crate::load::component::Contract;
use crate::node::log_limit::truncate;
use crate::version::Version;

/// Hides the client's other spellings of a replaced header from later hooks. What the given edits have added stays.
type RemoveAliases = dyn Fn(&mut HeaderMap, &HeaderName, &[Edit]) + Sync;

/// The chain's decision on a request.
pub enum Outcome {
    /// The request continues with these changes.
    Next {
        /// Header edits, in order.
        edits: Vec<Edit>,
        /// The target endpoint. `None` if neither the client nor a plugin named one.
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

/// The request on its way through the chain.
struct Pass<'a> {
    exchange: &'a mut Exchange,
    head: Arc<RequestHead>,
    edits: Vec<Edit>,
    /// The number of `edits` that `head` includes. The headers are copied only when a later hook needs them.
    applied: usize,
    /// Set by [`Exchange::advance`], whose pass stops wherever the node has work to do.
    remove_aliases: Option<&'a RemoveAliases>,
    rewrite: Option<Box<Rewrite>>,
    /// A replacement for the whole body.
    body: Option<Bytes>,
    /// The last plugin has changed something that policies depend on, or has set fallbacks.
    is_changed: bool,
}

impl Chain {
    /// Starts a request and runs its request hooks.
    pub async fn on_request(
        self: Arc<Self>,
        head: RequestHead,
        body: &mut impl ReadBody,
    ) -> (Outcome, Exchange) {
        let mut exchange = self.start();
        let outcome = exchange.on_request(head, body).await;
        (outcome, exchange)
    }
}

impl Exchange {
    /// Runs the request hooks of all plugins that match the request's way. Each sees the changes of those before it.
    pub async fn on_request(&mut self, head: RequestHead, body: &mut impl ReadBody) -> Outcome {
        self.enter(head.endpoint.as_ref(), &head.via);
        self.run_request_hooks(head, body, None).await
    }

    /// Like [`Exchange::on_request`], after [`Exchange::enter`], but stops wherever the node has work to do: after a
    /// change that its policies must check, and before a plugin that needs a checkpoint.
    pub fn advance(
        &mut self,
        head: RequestHead,
        body: &mut impl ReadBody,
        remove_aliases: &RemoveAliases,
    ) -> impl Future<Output = Outcome> {
        self.run_request_hooks(head, body, Some(remove_aliases))
    }

    async fn run_request_hooks(
        &mut self,
        mut head: RequestHead,
        body: &mut impl ReadBody,
        remove_aliases: Option<&RemoveAliases>,
    ) -> Outcome {
        let mut read_later = self.head.is_some() || self.chain.may_reroute;
        if let Some(earlier) = &self.head {
            head.state.clone_from(&earlier.state);
        }
        let (chain, head) = (self.chain.clone(), Arc::new(head));
        let mut pass = Pass {
            exchange: self,
            head,
            edits: Vec::new(),
            applied: 0,
            remove_aliases,
            rewrite: None,
            body: None,
            is_changed: false,
        };
        let mut stopped = None;
        while let Some(at) = pass.exchange.next_plugin() {
            let plugin = &chain.plugins[at];
            // Also a plugin without a request hook, so that its later hooks run.
            pass.exchange.visit(at);
            pass.exchange.last = at;
            read_later |= plugin.contract == Contract::V2 && plugin.hooks.sees_response()
                || plugin.hooks.contains(Hook::LocalResponse);
            stopped = match pass.run(plugin, body).await {
                Ok(None) if remove_aliases.is_some() && pass.needs_node() => None,
                Ok(None) => {
                    if std::mem::take(&mut pass.is_changed) {
                        pass.exchange.enter(pass.head.endpoint.as_ref(), &[]);
                    }
                    continue;
                }
                Ok(Some(response)) => {
                    pass.exchange.responder = Some(at);
                    Some(Outcome::Answer(*response))
                }
                Err(error) => Some(Outcome::Failed(error)),
            };
            break;
        }
        let keep = read_later
            || pass.exchange.started.is_some()
            || pass.head.state.is_some()
            || pass.exchange.written.is_some();
        if keep {
            pass.apply_edits();
        }
        let (edits, mut rewrite) = (std::mem::take(&mut pass.edits), pass.rewrite.take());
        if pass.body.is_some() {
            rewrite.get_or_insert_default().body = pass.body.take();
        }
        let endpoint = pass.head.endpoint.clone();
        drop(pass);
        self.head.take_if(|_| !keep);
        stopped.unwrap_or(Outcome::Next { edits, endpoint, rewrite })
    }
}

/// Also if the request is canceled, whose `on-complete` needs the head.
impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.exchange.head = Some(self.head.clone());
    }
}

impl Pass<'_> {
    fn needs_node(&self) -> bool {
        self.is_changed || self.exchange.follows_attempt() || self.exchange.next_retrier().is_some()
    }

    /// Runs one plugin. Returns its response, if it has one.
    async fn run(
        &mut self,
        plugin: &Arc<Version>,
        body: &mut impl ReadBody,
    ) -> Result<Option<Box<LocalResponse>>, PluginError> {
        let step = if self.head.connection.is_some() && plugin.hooks.contains(Hook::Connect) {
            let called = Box::pin(on_connect(plugin, self.subject(Hook::Connect))).await;
            self.commit(plugin, called, body, None)?
        } else if plugin.hooks.contains(Hook::Request) {
            let (subject, params) = (self.subject(Hook::Request), (handle(),));
            let called = match plugin.contract {
                Contract::V1 => {
                    plugin.call_with(subject, |exports| exports.request_v1, params, |(v,)| Ok(v.into())).await
                }
                Contract::V2 => plugin.call(subject, |exports| exports.request, params).await,
            };
            self.commit(plugin, called, body, None)?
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

    async fn on_request_body(
        &mut self,
        plugin: &Arc<Version>,
        source: &mut impl ReadBody,
        allows_partial: bool,
    ) -> Result<Step, PluginError> {
        if !plugin.hooks.contains(Hook::RequestBody) {
            return self.commit(plugin, Err(Failed::missing_hook(Hook::RequestBody)), source, None);
        }
        let mut body = EditedBody { source, replacement: &mut self.body };
        let received = match body.buffer(plugin, allows_partial).await {
            Ok(Ok(received)) => received,
            Ok(Err(BodyError::TooLarge)) => return Err(PluginError::BodyTooLarge),
            Ok(Err(BodyError::Unreadable)) => return Err(PluginError::BodyUnreadable),
            Err(failed) => return self.commit(plugin, Err(failed), source, None),
        };
        let subject = self.subject(Hook::RequestBody).with_body(&received.data, received.is_partial);
        let call = plugin.call(subject, |exports| exports.request_body, (handle(), received.data.clone()));
        let called = received.during(plugin, call).await;
        self.commit(plugin, called, source, Some(&received))
    }

    fn subject(&mut self, hook: Hook) -> Subject {
        self.apply_edits();
        Subject::request(hook, &self.head)
    }

    fn apply_edits(&mut self) {
        if self.applied < self.edits.len() {
            let headers = Arc::make_mut(&mut Arc::make_mut(&mut self.head).headers);
            let (earlier, new) = self.edits.split_at(self.applied);
            if let Some(remove_aliases) = self.remove_aliases {
                new.iter().filter_map(Edit::replaced).for_each(|name| remove_aliases(headers, name, earlier));
            }
            new.iter().for_each(|edit| edit.clone().apply(headers));
            self.applied = self.edits.len();
        }
    }

    /// Validates a call's verdict and takes over its edits.
    fn commit(
        &mut self,
        plugin: &Arc<Version>,
        called: Result<(Verdict, Subject), Failed>,
        source: &mut impl ReadBody,
        received: Option<&Buffered>,
    ) -> Result<Step, PluginError> {
        let checked = called.and_then(|(verdict, subject)| match verdict {
            Verdict::Next => Ok((Step::Next, subject)),
            Verdict::ReadBody => {
                let allows_partial = subject.changes.as_ref().is_some_and(|changes| changes.allows_partial);
                Ok((Step::ReadBody { allows_partial }, subject))
            }
            Verdict::Respond(response) => {
                Ok((Step::Respond(Box::new(plugin.check_response(response)?)), subject))
            }
        });
        let Some((step, mut subject)) = plugin.settle(checked)? else { return Ok(Step::Next) };
        let transforms =
            subject.pins_instance() && !matches!(step, Step::Respond(_)) && subject.new_body().is_none();
        let decoder = if transforms {
            plugin.require(plain::decoder(plugin, &self.head.headers, subject.seen))?
        } else {
            None
        };
        subject.commit_state(&mut self.head);
        if let Some(changes) = &mut subject.changes {
            self.exchange.response_edits.append(&mut changes.response_headers.edits);
        }
        let instance = subject.take_instance();
        if matches!(step, Step::Respond(_)) {
            plugin.release(instance);
            return Ok(step);
        }
        if instance.is_some() || received.zip(subject.new_body()).is_some_and(|(old, new)| old.data != new) {
            let stale = DIGESTS.into_iter().chain(decoder.is_some().then_some(CONTENT_ENCODING));
            self.edits.extend(stale.map(Edit::Remove));
        }
        if self.exchange.chain.may_reroute {
            let target = subject.changes.as_ref().and_then(|changes| changes.target.as_ref());
            let (at, target) = (self.exchange.last, target.map_or("", PathAndQuery::as_str));
            self.exchange.additions.record(at, &subject.overlay.edits, &self.head.target, target);
            self.exchange.additions.record_secrets(
                at,
                plugin,
                target,
                subject.new_body().map_or(&[], |body| body),
            );
        }
        // Usually only one plugin makes edits, so its list can be moved.
        if self.edits.is_empty() {
            self.edits = subject.overlay.edits;
        } else {
            self.edits.extend(subject.overlay.edits);
        }
        if subject.has_set_endpoint && self.exchange.chain.may_reroute {
            self.exchange.additions.record_choice(self.exchange.last, subject.endpoint.as_ref());
        }
        if self.head.endpoint != subject.endpoint {
            Arc::make_mut(&mut self.head).endpoint = subject.endpoint;
            self.is_changed = true;
        }
        let edits_body = instance.is_some()
            || received.is_some() && subject.changes.as_ref().is_some_and(|changes| changes.body.is_some());
        let rewrites = |changes: &Changes| {
            changes.method.is_some() || changes.target.is_some() || changes.fallbacks.is_some()
        };
        if let Some(changes) = subject.changes.filter(|changes| edits_body || rewrites(changes)) {
            self.is_changed = true;
            if edits_body {
                source.before_edit();
            }
            let (head, rewrite) = (Arc::make_mut(&mut self.head), self.rewrite.get_or_insert_default());
            if let Some(method) = changes.method {
                head.method = rewrite.method.insert(method).clone();
            }
            if let Some(target) = changes.target {
                head.target = rewrite.target.insert(target).as_str().into();
            }
            rewrite.fallbacks = changes.fallbacks.or(rewrite.fallbacks.take());
            if instance.is_some() {
                self.apply_edits();
            }
            let mut body = EditedBody { source, replacement: &mut self.body };
            if let Some((received, new)) = received.zip(changes.body) {
                body.replace(received, new);
            }
            match instance {
                Some(instance) if !body.is_empty() => {
                    plugin.settle(decoder.map_or(Ok(()), |decoder| body.transform(decoder)))?;
                    let written = self.exchange.written.get_or_insert_default().clone();
                    let added =
                        body.transform(Transform::new(plugin.clone(), instance, self.head.clone(), written));
                    plugin.settle(added)?;
                }
                unused => plugin.release(unused),
            }
        }
        Ok(step)
    }
}

/// Calls `on-connect`. A refusal becomes a 403, whose JSON `piko forward` shows.
async fn on_connect(plugin: &Version, subject: Subject) -> Result<(Verdict, Subject), Failed> {
    let (admission, subject) = plugin.call(subject, |exports| exports.connect, (handle(),)).await?;
    let Admission::Deny(reason) = admission else { return Ok((Verdict::Next, subject)) };
    let body = serde_json::json!({ "error": truncate(&plugin.redact(&reason)) }).to_string().into_bytes();
    let headers = vec![("content-type".into(), "application/json".into())];
    Ok((Verdict::Respond(Response { status: 403, headers, body }), subject))
}
