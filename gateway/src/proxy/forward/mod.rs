//! One request, from its upstream's choice to the end of its answer.

mod attempt;
mod error;
pub(crate) mod headers;
mod request_body;
mod response;
mod response_body;
mod upgrade;
mod ws_frames;

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderValue;
use piko_telemetry::traces::{Recording, TRACEPARENT};
use piko_wire::{RouteKey, headers as names};
use pingora_error::{Error, Result};
use pingora_proxy::Session;

use super::context::Request;
use super::filter::affinity::recognise;
use super::gateway::Gateway;
use super::head::parse::Framing;
use super::trace;
use crate::downstream::client::Client;
use crate::error::Failure;
use crate::metrics::ShedReason;
use crate::route::retry::{FailurePoint, MAX_TRIES, RetryFacts, may_retry};
use crate::route::target::{Lane, RequestHandle};
use crate::route::{Criteria, Exclusion, InFlight, Kind};
use attempt::Attempt;
use error::AttemptError;
use request_body::RequestBody;

/// Sends the request to an upstream and its answer to the client; to another upstream where that is safe.
pub(crate) async fn forward(gateway: &Gateway, session: &mut Session, ctx: &mut Request) -> Result<()> {
    let client = Client::of(&session.downstream_session)?;
    let idempotent = client.head().method.is_idempotent();
    let endpoint = ctx.endpoint.as_ref().ok_or_else(|| Failure::Internal.into_error())?;
    let patience = gateway.endpoints.patience(endpoint, &client.head().headers);
    if let Some(affinity) = gateway.endpoints.affinity(endpoint) {
        ctx.known = recognise(affinity, &client.head().headers, &ctx.client_info);
    }
    let mut upload = RequestBody::new(matches!(ctx.incoming.body, Framing::Absent | Framing::Length(0)));
    let listener = ctx.listener.as_ref().ok_or_else(|| Failure::Internal.into_error())?;
    let route = listener.by(ctx.incoming.protocol());
    let asked = Instant::now();
    let entered = gateway.limits.enter(listener).await;
    if entered.is_err() {
        ctx.queued = asked.elapsed();
    }
    ctx.place = Some(entered.map_err(Failure::into_error)?);
    // It has waited for a place, and goes on to wait for an upstream.
    let mut waits = Some(asked);
    let mut since: Option<Instant> = None;
    // Another node has refused it, since the tunnels there are full.
    let mut full = false;
    loop {
        ctx.given_up += since.map_or(Duration::ZERO, |since| since.elapsed());
        let repeatable = idempotent && upload.is_empty();
        let waits = waits.take().unwrap_or_else(Instant::now);
        let in_flight = match upstream(gateway, ctx, &route, repeatable, waits).await {
            Ok(in_flight) => in_flight,
            Err(Failure::Unreachable) if full => return Err(refuse(gateway, Failure::TunnelOverloaded)),
            Err(why) => return Err(refuse(gateway, why)),
        };
        if std::mem::take(&mut ctx.expects) {
            Box::pin(client.send_continue(gateway.keep, gateway.timeouts.write)).await?;
        }
        let (Lane { opener, first }, sender) = in_flight.target().open().await;
        let another = || {
            let others = gateway.router.alternatives(&route, &ctx.tried);
            others.here || others.away
        };
        let hedge = in_flight.probe().filter(|_| repeatable && another());
        // Not asked at the first try: every request would pay for it.
        let last = ctx.tries > 1 && (ctx.tries >= MAX_TRIES || !another());
        let mut span = trace::attempt(ctx, in_flight.target());
        let traceparent = span.as_ref().map(Recording::traceparent);
        since = gateway.server_timing.then(Instant::now);
        let client = &client;
        let attempt = Attempt {
            gateway,
            client,
            ctx,
            patience,
            opener,
            in_flight,
            hedge,
            repeatable,
            traceparent,
            since,
        };
        let request =
            |upload: &RequestBody| RetryFacts { idempotent, body_held: upload.is_held(), tries: ctx.tries };
        let ran = {
            // Pinned here: the wait for both would move it, and have room for it twice.
            let work = std::pin::pin!(async {
                match attempt.run(sender, &mut upload, last).await {
                    // No other upstream could do better.
                    Err(AttemptError::Declined(happened, answer))
                        if !(may_retry(happened, request(&upload)) && another()) =>
                    {
                        let (parts, body) = answer.into_parts();
                        Box::pin(upload.beside(client, attempt.pass(parts, body))).await
                    }
                    ran => ran,
                }
            });
            tokio::select! {
                biased;
                ran = work => ran,
                // The service may have done what was asked for: it is not sent to another one.
                () = gateway.over.cancelled() => Err(AttemptError::last(Failure::Draining)),
            }
        };
        let (happened, failure) = match ran {
            Ok(()) => break,
            Err(AttemptError::Client(error)) => return Err(error),
            Err(AttemptError::Upstream(happened, failure)) => {
                span.iter_mut().for_each(|span| span.fail(failure.reply().code));
                (happened, failure)
            }
            Err(AttemptError::Declined(..)) => continue,
        };
        let may = may_retry(happened, request(&upload));
        drop(attempt);
        match happened {
            _ if in_doubt(ctx) => {}
            // The upstream may have lost no more than this lane: it is one to try still.
            FailurePoint::TunnelLost if !first => drop(ctx.tried.pop()),
            // So is the other node, which may have lost no more than that agent.
            FailurePoint::RemoteTunnelLost => {
                let way = ctx.tried.pop();
                ctx.tried.extend(way.and_then(Exclusion::beyond));
            }
            _ => {}
        }
        full |= failure == Failure::TunnelOverloaded;
        if !may {
            return Err(refuse(gateway, failure));
        }
    }
    if !client.body_ended() {
        Box::pin(client.settle()).await;
    }
    Ok(())
}

/// The failure that a request ends with, counted where it is one of load.
fn refuse(gateway: &Gateway, failure: Failure) -> Box<Error> {
    if failure == Failure::TunnelOverloaded {
        gateway.metrics.proxy.shed(ShedReason::TunnelsFull);
    }
    failure.into_error()
}

/// Is the upstream that was tried last doubted?
fn in_doubt(ctx: &Request) -> bool {
    ctx.target.as_ref().is_some_and(|target| target.is_suspect())
}

/// An upstream that was not tried yet.
async fn upstream(
    gateway: &Gateway,
    ctx: &mut Request,
    route: &RouteKey,
    repeatable: bool,
    waits: Instant,
) -> Result<InFlight, Failure> {
    let first = ctx.tries == 0;
    let ask = Criteria { tried: &ctx.tried, repeatable, key: ctx.key() };
    let selected = gateway.router.select(route, ask).await;
    ctx.queued += waits.elapsed();
    let Some(in_flight) = selected else {
        let (why, gone) = gateway.router.no_upstream_reason(route, &ctx.tried);
        ctx.gone = gone;
        // The agents have moved: another node has them.
        let moved = matches!(why, Failure::NoUpstream | Failure::NodeUnreachable);
        return Err(if moved && gateway.is_draining() { Failure::Draining } else { why });
    };
    let target = in_flight.target();
    if let (None, Some(listener)) = (&ctx.to_endpoint, &ctx.listener) {
        ctx.to_endpoint = Some(gateway.metrics.endpoints.enter(listener));
    }
    if !first {
        gateway.metrics.proxy.retries.inc();
    }
    match target.kind() {
        Kind::Agent { .. } => gateway.metrics.proxy.upstream_requests.inc(),
        Kind::Node { id } => gateway.metrics.proxy.remote_requests.with_label_values(&[id.as_str()]).inc(),
    }
    if in_flight.through().is_some() {
        gateway.metrics.proxy.detours.inc();
    }
    ctx.tries += 1;
    ctx.tried.push(in_flight.exclusion());
    ctx.target = Some(target.clone());
    Ok(in_flight)
}

impl Attempt<'_, '_> {
    /// Sends the head, and then all else. `last`: no other try can follow.
    async fn run(
        &self,
        sender: RequestHandle,
        upload: &mut RequestBody,
        last: bool,
    ) -> Result<(), AttemptError> {
        let nothing_sent = |_| AttemptError::Upstream(FailurePoint::NothingSent, Failure::Unreachable);
        let mut sender = sender.map_err(nothing_sent)?;
        let listener = self.ctx.listener.as_ref().ok_or(AttemptError::last(Failure::Internal))?;
        let request =
            headers::request(self.client.head(), &self.ctx.incoming, listener, &self.ctx.client_info);
        let mut request = request.map_err(AttemptError::last)?;
        if let Some(name) = self.ctx.login() {
            request.headers_mut().insert(names::CLIENT, name.clone());
        }
        if let (Kind::Node { .. }, Some(key)) = (self.in_flight.target().kind(), self.ctx.key()) {
            request.headers_mut().insert(names::AFFINITY, key.write());
        }
        if last && matches!(self.in_flight.target().kind(), Kind::Node { .. }) {
            request.headers_mut().insert(names::FINAL_ATTEMPT, HeaderValue::from_static("1"));
        }
        if let Some(node) = self.in_flight.through() {
            let node = HeaderValue::from_str(node).map_err(|_| AttemptError::last(Failure::Internal))?;
            request.headers_mut().insert(names::THROUGH, node);
        }
        if let Some(traceparent) = &self.traceparent {
            request.headers_mut().insert(TRACEPARENT, traceparent.clone());
        }
        let upgrade = self.ctx.incoming.upgrade.as_ref();
        let mut body = Vec::new();
        if upgrade.is_some() {
            let whole = upload.read_whole(self.client, self.gateway.timeouts.request_body);
            body = Box::pin(whole).await?;
            let length = body.iter().map(Bytes::len).sum::<usize>();
            if length > 0 {
                request.headers_mut().insert(names::UPGRADE_BODY, HeaderValue::from(length));
            }
        }
        // An upgraded stream is written to after the answer: it cannot be ended here.
        let end = upload.is_empty() && upgrade.is_none();
        names::keep_unindexed(request.headers_mut());
        let waiting = self.opener.wait();
        let sent = sender.send_request(request, end);
        let (response, stream) = sent.map_err(|e| AttemptError::stream(&e, false))?;
        let stream = self.opener.sender(stream);
        match upgrade {
            Some(upgrade) => Box::pin(upgrade::run(self, upgrade, (response, waiting), (stream, body))).await,
            None => self.exchange((response, waiting), stream, upload, end).await,
        }
    }
}
