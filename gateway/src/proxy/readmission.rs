//! The step from one endpoint to the next: a request returns to a checkpoint, and is admitted again from there.

use std::pin::pin;

use futures_util::future::BoxFuture;
use http::{StatusCode, header};
use piko_body::{BodyStream, metadata};
use piko_plugin_host::{Exchange, Retry};
use piko_policy::{Failure, ListenerGuard, ResolvedEndpoint, Stop};
use piko_wire::EndpointKey;
use piko_wire::framing::Framing;
use piko_wire::header_log::{Author, Edit, PasswordOwner};
use pingora_error::{Error, Result};
use smol_str::ToSmolStr as _;

use super::admission::Admission;
use super::admitted::{Admitted, Pending};
use super::context::RequestContext;
use super::filter::wasm;
use super::forward::request_body::RequestBody;
use super::forward::{Forward, Held};
use super::local_reply::LocalReply;
use super::reroutes::Reroutes;
use super::reroutes::checkpoint::{Purpose, SavedBody, SavedRequest};
use crate::route::dispatch::Attempts;

/// The admission loop.
pub(super) type Admit = for<'a, 'r> fn(&'a mut Admission<'r>) -> BoxFuture<'a, Result<Admitted, Stop>>;

/// The attempt that a request has left, until the next one has been admitted.
struct Previous {
    request: SavedRequest,
    exchange: Exchange,
    endpoint: EndpointKey,
}

pub(super) enum Rerouted {
    /// Another attempt has been admitted.
    Admitted,
    /// The client has been sent a response.
    Responded,
}

fn reroutes(ctx: &mut RequestContext) -> Result<&mut Reroutes, Failure> {
    ctx.reroutes.as_deref_mut().ok_or(Failure::Internal)
}

impl Forward<'_> {
    /// Decides what follows an attempt that has ended with `error`: a fallback, a plugin's retry, or that error.
    pub(super) async fn reroute(&mut self, mut error: Box<Error>, admit: Admit) -> Result<Rerouted> {
        let failure = Failure::of(&error);
        if let Some(Held { response, .. }) = self.held.as_deref() {
            reroutes(self.ctx)
                .map_err(Failure::into_error)?
                .note_response(response.status(), response.headers());
        }
        self.note_password(failure);
        if let Some(held) = self.held.take() {
            if let Ok(true) = self.fall_back(held.response.status(), admit).await {
                return Ok(Rerouted::Admitted);
            }
            let Err(relayed) = self.relay(held).await else { return Ok(Rerouted::Responded) };
            error = relayed;
        } else if failure.is_upstream_failure() && self.ctx.first_byte.is_none() {
            if self.fall_back(failure.reply().status, admit).await.map_err(Failure::into_error)? {
                return Ok(Rerouted::Admitted);
            }
            self.run_local_hooks(failure).await?;
        } else if ListenerGuard::FAILURES.contains(&failure)
            && self.ctx.reroutes.as_ref().is_some_and(|reroutes| reroutes.is_fallback)
            && let Ok(true) = self.fall_back(failure.reply().status, admit).await
        {
            return Ok(Rerouted::Admitted);
        }
        if self.has_client_left {
            return Err(Failure::ClientClosed.into_error());
        }
        let retry = self.ctx.plugins.as_ref().and_then(|exchange| exchange.retry()).ok_or(error)?;
        match self.retry(retry, admit).await {
            Ok(()) => Ok(Rerouted::Admitted),
            Err(Stop::Fail(failure)) => Err(failure.into_error()),
            Err(Stop::Respond(response)) => {
                self.gateway.reply(self.session, self.ctx, LocalReply::framed(*response)?).await?;
                Ok(Rerouted::Responded)
            }
        }
    }

    /// Records the password of an attempt that has ended, if it was for the listener. One that was denied may be for the
    /// services.
    fn note_password(&mut self, failure: Failure) {
        let Some(reroutes) = &mut self.ctx.reroutes else { return };
        let is_checked = || self.gateway.router.checks_password(&self.admitted.route);
        if reroutes.has_password.take().unwrap_or_else(is_checked)
            && !ListenerGuard::FAILURES.contains(&failure)
        {
            self.ctx.edits.claim_password(PasswordOwner::Listener);
        }
    }

    /// Admits the request at the first fallback that will have it. Fails only if none will, and one of them finds the
    /// body too large, which the client can change.
    async fn fall_back(&mut self, status: StatusCode, admit: Admit) -> Result<bool, Failure> {
        let mut result = Ok(false);
        while let Some(at) = self.next_fallback() {
            let Purpose::Fallbacks { endpoints, .. } = &mut reroutes(self.ctx)?.checkpoints[at].purpose
            else {
                break;
            };
            let Some(name) = endpoints.pop_front() else { break };
            let stop = match wasm::request::find(self.gateway, &name, self.ctx) {
                Ok(destination) => match self.try_fallback(at, destination, status, admit).await {
                    Ok(()) => return Ok(true),
                    Err(stop) => stop,
                },
                Err(failure) => failure.into(),
            };
            reroutes(self.ctx)?.note_skipped(&name, &stop);
            if let Stop::Fail(Failure::BodyTooLarge) = stop {
                result = Err(Failure::BodyTooLarge);
            }
        }
        result
    }

    /// Leaves the request as it was if the fallback is not admitted.
    async fn try_fallback(
        &mut self,
        at: usize,
        destination: ResolvedEndpoint,
        status: StatusCode,
        admit: Admit,
    ) -> Result<(), Stop> {
        let (mut previous, body) = self.restore(at, true)?;
        let was_fallback = std::mem::replace(&mut reroutes(self.ctx)?.is_fallback, true);
        let stop = match self.readmit(Some(destination), body, admit).await {
            Ok(admitted) => {
                self.abandon(previous, at, status)?;
                self.start(admitted);
                return Ok(());
            }
            Err(stop) => stop,
        };
        self.ctx.swap(self.session.req_header_mut(), &mut previous.request);
        if let Some((own, skipped)) = self.ctx.policy.as_mut().zip(previous.request.policy) {
            own.keep_effects_of(&skipped);
        }
        self.ctx.edits.keep_effects_of(&previous.request.edits);
        if let Some(skipped) = self.ctx.plugins.replace(Box::new(previous.exchange)) {
            skipped.abandon(stop.status());
        }
        let reroutes = reroutes(self.ctx)?;
        reroutes.checkpoints.truncate(at + 1);
        reroutes.checkpoints.append(&mut reroutes.undone);
        reroutes.tried.pop();
        reroutes.is_fallback = was_fallback;
        Err(stop)
    }

    /// A denial of the new attempt ends the request.
    async fn retry(&mut self, retry: Retry, admit: Admit) -> Result<(), Stop> {
        let at = reroutes(self.ctx)?.checkpoint_of(retry.plugin).ok_or(Failure::Internal)?;
        let (previous, body) = self.restore(at, retry.with_body)?;
        let reroutes = reroutes(self.ctx)?;
        (reroutes.retried, reroutes.is_fallback) = (Some(previous.endpoint.clone()), false);
        let Purpose::Retry { destination, .. } = &reroutes.checkpoints[at].purpose else {
            return Err(Failure::Internal.into());
        };
        let destination = destination.clone();
        self.abandon(previous, at, retry.status)?;
        let admitted = self.readmit(destination, body, admit).await?;
        self.start(admitted);
        Ok(())
    }

    /// Lets plugins retry the node's own error, by running `on-local-response` now rather than in `fail_to_proxy`.
    async fn run_local_hooks(&mut self, failure: Failure) -> Result<()> {
        if self.ctx.allow_retries(&self.client, &self.gateway.phase) {
            let mut reply = self.gateway.reply_for(failure, self.session, self.ctx)?;
            let hooks = wasm::local::run(None, self.session, self.ctx, &mut reply);
            self.client.watch_during(pin!(hooks), &mut self.has_client_left).await;
            reroutes(self.ctx).map_err(Failure::into_error)?.reply = Some(reply);
        }
        Ok(())
    }

    /// Puts the request back to the checkpoint at this position, and returns its body.
    fn restore(&mut self, at: usize, with_body: bool) -> Result<(Previous, Box<BodyStream>), Failure> {
        let (session, ctx) = (&mut *self.session, &mut **self.ctx);
        let (mut exchange, endpoint) =
            ctx.plugins.take().zip(ctx.endpoint.clone()).ok_or(Failure::Internal)?;
        let reroutes = ctx.reroutes.as_deref_mut().ok_or(Failure::Internal)?;
        reroutes.undone = reroutes.checkpoints.split_off(at + 1);
        reroutes.tried.push(endpoint.clone());
        let body = restore_body(reroutes, self.body.rewind(), with_body, self.client.bytes_read())?;
        let checkpoint = &reroutes.checkpoints[at];
        ctx.plugins = Some(Box::new(exchange.fork(&checkpoint.plugins, &endpoint.to_smolstr())));
        let (mut request, cookies) = (checkpoint.request.clone(), reroutes.cookies.clone());
        ctx.swap(session.req_header_mut(), &mut request);
        ctx.edits = request.edits.fork(ctx.edits.position());
        if let Some((state, abandoned)) = ctx.policy.as_mut().zip(request.policy.as_ref()) {
            state.follow_attempt(abandoned, &mut ctx.edits);
            state.keep_cookies(cookies);
        }
        if !with_body {
            ctx.head.body = Framing::Absent;
            for name in
                [header::CONTENT_LENGTH, header::CONTENT_ENCODING].into_iter().chain(metadata::DIGESTS)
            {
                ctx.edits.record(Author::Node, Edit::Remove(name));
            }
        }
        Ok((Previous { request, exchange: *exchange, endpoint }, body))
    }

    async fn readmit(
        &mut self,
        destination: Option<ResolvedEndpoint>,
        body: Box<BodyStream>,
        admit: Admit,
    ) -> Result<Admitted, Stop> {
        let pending = Pending { client: reroutes(self.ctx)?.client.clone(), destination, body: Some(body) };
        let mut request = Admission::resume(self.gateway, self.session, self.ctx, pending);
        let admitted = self.client.watch_during(pin!(admit(&mut request)), &mut self.has_client_left).await;
        request.finish();
        // The next fallback needs it.
        if let Some(body) = request.into_body() {
            self.body = RequestBody::of(Some(body), self.ctx);
        }
        admitted
    }

    /// Ends the previous attempt, whose response had this status, and releases its permit.
    fn abandon(&mut self, previous: Previous, at: usize, status: StatusCode) -> Result<(), Failure> {
        let ctx = &mut **self.ctx;
        let (reroutes, exchange) =
            ctx.reroutes.as_deref_mut().zip(ctx.plugins.as_mut()).ok_or(Failure::Internal)?;
        exchange.replace(previous.exchange, &reroutes.checkpoints[at].plugins, status);
        reroutes.note_attempt(&previous.endpoint, status, ctx.attempts.count);
        self.gateway.metrics.proxy.retries.inc();
        let known = || self.gateway.metrics.endpoints.enter_known(&self.admitted.route.endpoint);
        if let Some(endpoint) = ctx.endpoint_metrics.take().or_else(known) {
            endpoint.done(status.as_u16(), ctx.started.elapsed(), 0, 0);
        }
        (ctx.permit, ctx.attempts, ctx.gone) = (None, Attempts::default(), None);
        (ctx.first_byte, ctx.remote_agent) = (None, None);
        Ok(())
    }
}

/// The body for an attempt from the last checkpoint. `present` is that of the previous one, unless a part of it is gone.
fn restore_body(
    reroutes: &mut Reroutes,
    present: Option<Box<BodyStream>>,
    with_body: bool,
    read: usize,
) -> Result<Box<BodyStream>, Failure> {
    let is_unedited = matches!(reroutes.checkpoints.last().map(|last| &last.body), Some(SavedBody::Unedited));
    if with_body && is_unedited {
        return present.ok_or(Failure::Internal);
    }
    reroutes.preserve_body(present.as_deref(), read);
    if !with_body {
        return Ok(Box::new(BodyStream::complete(Default::default())));
    }
    match reroutes.checkpoints.last_mut().map(|last| std::mem::replace(&mut last.body, SavedBody::Unedited)) {
        // What the client has sent since the copy was made is not in it, so the service would get a body with a hole.
        Some(SavedBody::Original(body, read_then)) if body.is_complete() || read_then == read => Ok(body),
        _ => Err(Failure::Internal),
    }
}
