//! The step from one endpoint to the next: a request returns to a checkpoint, and is admitted again from there.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{StatusCode, header};
use piko_body::{BodyStream, metadata};
use piko_plugin_host::{Restart, Retry, SavedAttempt};
use piko_policy::{Failure, ListenerGuard, ResolvedEndpoint, Stop};
use piko_wire::framing::Framing;
use piko_wire::grpc;
use piko_wire::header_log::{Author, Edit, PasswordOwner};
use pingora_error::{Error, Result};
use pingora_http::RequestHeader;

use super::admission::Admission;
use super::admitted::{Admitted, Pending};
use super::endpoint_attempt::EndpointAttempt;
use super::filter::wasm;
use super::forward::request_body::RequestBody;
use super::forward::{Forward, Held};
use super::local_reply::LocalReply;
use super::reply;
use super::reroutes::checkpoint::SavedRequest;
use super::reroutes::{PasswordCheck, Reroutes};
use crate::downstream::head::parse::ParsedHead;

/// The admission loop. The lifecycle passes it in, because it is defined there among the phases.
pub(super) type Admit = for<'a, 'r> fn(&'a mut Admission<'r>) -> BoxFuture<'a, Result<Admitted, Stop>>;

/// The result of a reroute that has not ended in an error.
pub(super) enum Rerouted {
    /// Another attempt has been admitted.
    Admitted,
    /// The client has been sent a response.
    Responded,
}

/// An attempt that is not the current one, with its request head.
struct Inactive {
    request: RequestHeader,
    head: ParsedHead,
    attempt: EndpointAttempt,
}

/// The reason for another attempt, which decides where it starts and whether it has a body.
enum Reason {
    /// The attempt goes to this fallback, with the body.
    Fallback(ResolvedEndpoint),
    /// The attempt starts at its checkpoint's endpoint.
    Retry { with_body: bool },
}

/// A retry or a fallback that is ready for admission.
struct Next {
    start: Inactive,
    pending: Pending,
    checkpoint: Arc<SavedAttempt<SavedRequest>>,
}

impl Forward<'_> {
    /// Decides what follows an attempt that has ended with `error`: a fallback, a plugin's retry, or that error.
    pub(super) async fn reroute(&mut self, mut error: Box<Error>, admit: Admit) -> Result<Rerouted> {
        let failure = Failure::of(&error);
        let held = self.held.take();
        if let Some(Held { response, .. }) = held.as_deref() {
            self.reroutes().note_response(response.status(), response.headers());
        }
        self.note_password(failure);

        if let Some(held) = held {
            // An upstream has responded with an error, which the client gets unless a fallback is admitted.
            if let Ok(true) = self.fall_back(held.response.status(), admit).await {
                return Ok(Rerouted::Admitted);
            }
            let Err(relayed) = self.relay(held).await else { return Ok(Rerouted::Responded) };
            error = relayed;
        } else if failure.is_upstream_failure() && self.ctx.current.first_byte.is_none() {
            // No upstream has responded, so the client would get the node's own error.
            if self.fall_back(failure.reply().status, admit).await.map_err(Failure::into_error)? {
                return Ok(Rerouted::Admitted);
            }
            self.run_local_hooks(failure).await?;
        } else if ListenerGuard::FAILURES.contains(&failure)
            && self.ctx.current.checkpoints.is_fallback()
            && let Ok(true) = self.fall_back(failure.reply().status, admit).await
        {
            // A fallback that its listener denies is skipped, like one that admission denies.
            return Ok(Rerouted::Admitted);
        }

        if self.has_client_left {
            return Err(Failure::ClientClosed.into_error());
        }
        let Some((retry, restart)) = self.take_retry() else { return Err(error) };
        match self.retry(retry, restart, admit).await {
            Ok(()) => Ok(Rerouted::Admitted),
            Err(Stop::Fail(failure)) => Err(failure.into_error()),
            Err(Stop::Respond(response)) => {
                reply::send(self.gateway, self.session, self.ctx, LocalReply::framed(*response)?).await?;
                Ok(Rerouted::Responded)
            }
        }
    }

    fn reroutes(&mut self) -> &mut Reroutes {
        self.ctx.reroutes.get_or_insert_default()
    }

    /// Records that the client's password belongs to the listener of the attempt that has ended, if that listener
    /// checks one. A password that the listener denied may be meant for the services.
    fn note_password(&mut self, failure: Failure) {
        let is_checked = match std::mem::take(&mut self.reroutes().last_response.password) {
            PasswordCheck::Accepted => true,
            PasswordCheck::Denied => false,
            PasswordCheck::Unknown => self.gateway.router.checks_password(&self.admitted.route),
        };
        if is_checked && !ListenerGuard::FAILURES.contains(&failure) {
            self.ctx.current.edits.claim_password(PasswordOwner::Listener);
        }
    }

    /// Lets plugins retry the node's own error, by running `on-local-response` now rather than in `fail_to_proxy`.
    async fn run_local_hooks(&mut self, failure: Failure) -> Result<()> {
        if self.ctx.allow_retries(&self.client, &self.gateway.phase) {
            let mut reply = reply::for_failure(self.gateway, failure, self.session, self.ctx)?;
            let hooks = wasm::local::run(None, self.session, self.ctx, &mut reply);
            self.client.watch_during(pin!(hooks), &mut self.has_client_left).await;
            self.reroutes().last_response.reply = Some(reply);
        }
        Ok(())
    }

    /// Admits the request at the first fallback that accepts it, and returns whether there was one.
    ///
    /// # Errors
    /// If none accepts it and one of them found the body too large, which the client can change.
    async fn fall_back(&mut self, status: StatusCode, admit: Admit) -> Result<bool, Failure> {
        let mut result = Ok(false);
        while let Some((name, restart)) = self.take_fallback() {
            let Err(stop) = self.try_fallback(&name, restart, status, admit).await else { return Ok(true) };
            self.reroutes().note_skipped(&name, &stop);
            if let Stop::Fail(Failure::BodyTooLarge) = stop {
                result = Err(Failure::BodyTooLarge);
            }
        }
        result
    }

    fn take_fallback(&mut self) -> Option<(String, Restart<SavedRequest>)> {
        if !self.can_fall_back() {
            return None;
        }
        let current = &mut self.ctx.current;
        let tried = current.endpoint_name();
        current.checkpoints.fall_back(current.plugins.as_mut()?, &current.edits, &tried)
    }

    fn take_retry(&mut self) -> Option<(Retry, Restart<SavedRequest>)> {
        let current = &mut self.ctx.current;
        let tried = current.endpoint_name();
        current.checkpoints.retry(current.plugins.as_mut()?, &current.edits, &tried)
    }

    /// Admits the request at the fallback `name`. If that denies it, the failed attempt becomes the current one again.
    async fn try_fallback(
        &mut self,
        name: &str,
        restart: Restart<SavedRequest>,
        status: StatusCode,
        admit: Admit,
    ) -> Result<(), Stop> {
        let destination = wasm::request::find(self.gateway, name, self.ctx)?;
        let next = self.prepare(restart, Reason::Fallback(destination))?;
        let failed = self.switch_to(next.start);
        match self.readmit(next.pending, admit).await {
            Ok(admitted) => {
                self.abandon(failed.attempt, status, &next.checkpoint);
                self.start(admitted);
                Ok(())
            }
            Err(stop) => {
                let skipped = self.switch_to(failed);
                self.ctx.current.keep_effects_of(skipped.attempt, stop.status());
                Err(stop)
            }
        }
    }

    /// Admits the request again for a plugin's retry. Unlike a fallback's denial, a denial of this attempt ends the
    /// request.
    async fn retry(
        &mut self,
        retry: Retry,
        restart: Restart<SavedRequest>,
        admit: Admit,
    ) -> Result<(), Stop> {
        let next = self.prepare(restart, Reason::Retry { with_body: retry.with_body })?;
        let failed = self.switch_to(next.start);
        self.abandon(failed.attempt, retry.status, &next.checkpoint);
        let admitted = self.readmit(next.pending, admit).await?;
        self.start(admitted);
        Ok(())
    }

    /// Builds the attempt that follows the current one, and takes the body back for it.
    ///
    /// # Errors
    /// If the attempt needs the body and a part of that is gone, or if the deadline of a gRPC call has passed.
    fn prepare(&mut self, restart: Restart<SavedRequest>, reason: Reason) -> Result<Next, Failure> {
        let Restart { mut exchange, mut edits, checkpoints, saved: checkpoint, .. } = restart;
        let saved = &checkpoint.request;
        if grpc::time_left(&saved.request.headers, self.ctx.started.elapsed()) == Some(Duration::ZERO) {
            return Err(Failure::Timeout);
        }

        let mut policy = saved.policy.clone();
        let cookies = self.reroutes().last_response.cookies.clone();
        if let Some(state) = &mut policy
            && let Some(abandoned) = &self.ctx.current.policy
        {
            state.follow_attempt(abandoned, &mut edits);
            state.keep_cookies(cookies);
        }

        let mut head = saved.head.clone();
        let present = self.body.rewind();
        let read = self.client.read_position();
        let bodies = &self.reroutes().bodies;
        let needs_body = matches!(reason, Reason::Fallback(_) | Reason::Retry { with_body: true });
        let body = if needs_body {
            bodies.restore(&saved.body, present, read).ok_or(Failure::BodyTooLarge)?
        } else {
            bodies.preserve(present.as_deref(), read);
            head.body = Framing::Absent;
            for name in
                [header::CONTENT_LENGTH, header::CONTENT_ENCODING].into_iter().chain(metadata::DIGESTS)
            {
                edits.record(Author::Node, Edit::Remove(name));
            }
            Box::new(BodyStream::complete(Bytes::new()))
        };

        let destination = saved.destination.clone();
        let mut pending = Pending { client: saved.client.clone(), destination, body: Some(body) };
        if let Reason::Fallback(fallback) = reason {
            wasm::request::move_to(fallback, &mut exchange, policy.as_deref_mut(), &mut edits, &mut pending);
        }
        let plugins = Some(Box::new(exchange));
        let attempt = EndpointAttempt { edits, policy, plugins, checkpoints, ..EndpointAttempt::default() };
        let start = Inactive { request: saved.request.clone(), head, attempt };
        Ok(Next { start, pending, checkpoint })
    }

    /// Makes an attempt the current one, and returns the one that was.
    fn switch_to(&mut self, next: Inactive) -> Inactive {
        Inactive {
            request: std::mem::replace(self.session.req_header_mut(), next.request),
            head: std::mem::replace(&mut self.ctx.head, next.head),
            attempt: std::mem::replace(&mut self.ctx.current, next.attempt),
        }
    }

    /// Runs admission for the current attempt, which has been restored from a checkpoint.
    async fn readmit(&mut self, pending: Pending, admit: Admit) -> Result<Admitted, Stop> {
        let mut request = Admission::resume(self.gateway, self.session, self.ctx, pending);
        let admitted = self.client.watch_during(pin!(admit(&mut request)), &mut self.has_client_left).await;
        request.finish();
        // If the attempt is denied, the next fallback needs the body.
        if let Some(body) = request.into_body() {
            self.body = RequestBody::of(Some(body), self.ctx);
        }
        admitted
    }

    /// Ends an attempt whose response had this status, and so releases its permit. The current attempt has started from
    /// `checkpoint`.
    fn abandon(
        &mut self,
        failed: EndpointAttempt,
        status: StatusCode,
        checkpoint: &SavedAttempt<SavedRequest>,
    ) {
        self.reroutes().note_attempt(&failed.endpoint_name(), status, failed.upstreams.count);
        if let Some(abandoned) = failed.plugins
            && let Some(next) = &mut self.ctx.current.plugins
        {
            checkpoint.hand_over(*abandoned, status, next);
        }

        let metrics = &self.gateway.metrics;
        metrics.proxy.retries.inc();
        let known = || metrics.endpoints.enter_known(&self.admitted.route.endpoint);
        if let Some(endpoint) = failed.endpoint_metrics.or_else(known) {
            endpoint.done(status.as_u16(), self.ctx.started.elapsed(), 0, 0);
        }
    }
}
