//! The state behind one worker's [`pingora_proxy::ProxyHttp`] implementation, and its local replies.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use piko_auth::{Claims, Denied};
use piko_body::BodyStream;
use piko_policy::{Failure, FileCredential};
use piko_telemetry::access_log::AccessLog;
use piko_telemetry::traces::Traces;
use piko_tunnel::shutdown::StreamTracker;
use piko_wire::failure::BodyFields;
use piko_wire::{TenantId, headers};
use pingora_error::Result;
use pingora_proxy::Session;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::compress;
use super::context::RequestContext;
use super::distrust;
use super::filter::{request_id, wasm};
use super::grpc_error;
use super::local_reply::{self, LocalReply};
use super::{agent_token, error_fields};
use crate::config::ProxyConfig;
use crate::downstream::client::Client;
use crate::metrics::Metrics;
use crate::replicated::revocation::Revocations;
use crate::route::Router;
use crate::runtime::phase::Phase;
use crate::runtime::recheck::Holder;
use crate::snapshot::{Current, Snapshot};
use crate::withdrawal::{AdmittedToken, Credentials, Withdrawal};

/// Per-request timeouts on the client side.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timeouts {
    /// The longest wait between two reads of the request body.
    pub(super) request_body: Option<Duration>,
    /// The longest wait for the client to accept pending response bytes.
    pub(super) write: Option<Duration>,
}

/// What a worker needs to serve requests. It is immutable: a reload builds a new one, and requests in flight
/// keep the old.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(super) router: Arc<Router>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) snapshot: Arc<Snapshot>,
    /// The latest snapshot, which is read only to end a request whose access is withdrawn.
    pub(super) current: Current,
    pub(super) revocations: Arc<Revocations>,
    pub(super) access_log: AccessLog,
    pub(super) traces: Traces,
    pub(super) phase: watch::Receiver<Phase>,
    /// It is canceled shortly before the grace period ends, to close WebSockets cleanly.
    pub(super) close_websockets: CancellationToken,
    /// It is canceled when the grace period ends. Each worker has its own, since every request waits on it.
    pub(super) abort_requests: CancellationToken,
    pub(super) streams: Arc<StreamTracker>,
    pub(super) timeouts: Timeouts,
    pub(super) max_header_bytes: usize,
    /// HTTP/1 connections may be reused.
    pub(super) keep_alive: bool,
}

impl Gateway {
    pub(super) fn config(&self) -> &ProxyConfig {
        &self.snapshot.config.proxy
    }

    pub(super) fn is_draining(&self) -> bool {
        self.phase.borrow().is_draining()
    }

    /// Turns keep-alive off if the node drains, which must happen before a response starts. A client that read
    /// `keep-alive` from a draining node would lose its next request.
    pub(super) fn close_if_draining(&self, client: &Client) {
        if self.is_draining() {
            client.set_keep_alive(false);
        }
    }

    /// A client's token, which acts for `tenant`.
    pub(super) fn admitted_token<'a>(
        &self,
        claims: &'a Claims,
        tenant: Option<&'a TenantId>,
    ) -> AdmittedToken<'a> {
        AdmittedToken { claims, tenant, tenant_version: self.snapshot.guards.tenants.version(tenant) }
    }

    /// Runs `work` unless the access of the token, or of a credential of the policies, is withdrawn first. A request
    /// without a token ends with its tenant's tunnel.
    pub(super) async fn while_authorized(
        &self,
        token: Option<AdmittedToken<'_>>,
        of_policies: &[Arc<FileCredential>],
        work: impl Future<Output = Result<()>>,
    ) -> Result<Result<()>, Failure> {
        let credentials = Credentials::new(Holder::Client, token, None).with_policies(of_policies);
        tokio::select! {
            biased;
            withdrawal = credentials.withdrawn(&self.current, &self.revocations) => Err(match withdrawal {
                Withdrawal::Revoked => Failure::Denied(Denied::Revoked),
                Withdrawal::RemovedFromPolicy => Failure::AccessDenied,
                _ => Failure::Denied(Denied::Invalid),
            }),
            result = work => Ok(result),
        }
    }

    /// The node's error response, before any conversion for a gRPC client.
    pub(super) fn reply_for(
        &self,
        failure: Failure,
        session: &Session,
        ctx: &RequestContext,
    ) -> Result<LocalReply> {
        let mut reply = failure.reply();
        if failure == Failure::NotTcp
            && ctx.current.listener.as_ref().is_some_and(|name| self.router.has_only_udp(name))
        {
            reply.message = "endpoint serves only UDP datagrams";
        }
        let request = session.req_header();
        let mut hint = distrust::hint(failure, ctx);
        let mut agent_url = None;
        if ctx.has_agent_token {
            hint = Some("this address is for clients, and the request has an agent's token".to_owned());
            agent_url = agent_token::agent_url(&self.snapshot, ctx.head.host().unwrap_or_default());
        }
        let (host, endpoint) = error_fields::seen(failure, &self.snapshot, request, ctx);
        let fields = BodyFields {
            gone: ctx.current.gone,
            host,
            endpoint,
            agent_url: agent_url.as_deref(),
            hint: hint.as_deref(),
            request_id: request.headers.get(headers::REQUEST_ID),
        };
        local_reply::for_failure(&reply, fields, request, &self.snapshot.pages)
    }

    /// Sends a response that this node generated.
    pub(super) async fn reply(
        &self,
        session: &mut Session,
        ctx: &mut RequestContext,
        mut reply: LocalReply,
    ) -> Result<()> {
        let chain = self.snapshot.plugins.current().filter(|chain| chain.sees_local_responses());
        if chain.is_some() && !reply.has_passed_plugins {
            Box::pin(wasm::local::run(chain, session, ctx, &mut reply)).await;
        }
        let LocalReply { mut head, mut body, message, .. } = reply;
        let request = session.req_header();
        request_id::echo(self.config().request_id, request, &mut head)?;
        if let Some(plugins) = &ctx.current.plugins {
            wasm::response::apply(plugins.response_edits(), &mut head)?;
        }
        if let Some(state) = &ctx.current.policy {
            state.edit_response(&request.headers, &mut head)?;
        }
        if grpc_error::convert(&mut head, &body, message, request, &ctx.current) {
            body.clear();
        }
        if let Some(encoder) = compress::negotiate(ctx, request, &mut head, body.is_empty(), &self.metrics) {
            let mut stream = Box::new(BodyStream::complete(body));
            stream.transform(encoder);
            while stream.run_filters().await.map_err(|error| Failure::from(error).into_error())? {}
            body = stream.take_data();
            head.insert_header(http::header::CONTENT_LENGTH, body.len())?;
        }
        // A response to HEAD has no body (RFC 9110, section 9.3.2), and HTTP/2 clients enforce that.
        let empty = body.is_empty() || session.req_header().method == Method::HEAD;
        let client = Client::of(&session.downstream_session)?;
        self.close_if_draining(&client);
        client.queue_head(head, empty)?;
        if !empty {
            client.queue(body, true)?;
        }
        client.flush(self.timeouts.write).await?;
        if !ctx.expects_continue {
            client.drain_body().await;
        }
        Ok(())
    }
}
