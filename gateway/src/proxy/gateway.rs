//! The proxy port's logic: what it holds, and how it answers by itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use piko_auth::Guard;
use piko_telemetry::access_log::AccessLog;
use piko_telemetry::traces::Traces;
use piko_wire::headers;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::context::Request;
use super::endpoint_map::PerEndpoint;
use super::filter::request_id;
use super::head::host::Domains;
use super::limiter::Limits;
use super::local_reply::pages::Pages;
use crate::config::{RequestIds, TrustedProxies, UnderscoreHeaders};
use crate::downstream::client::Client;
use crate::metrics::Metrics;
use crate::phase::Phase;
use crate::plugins::Plugins;
use crate::route::Router;

/// How long one request may wait, beside what is counted for a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// For the next bytes of a request's body.
    pub(crate) request_body: Option<Duration>,
    /// For the client to take bytes of the answer that wait for it.
    pub(crate) write: Option<Duration>,
}

#[derive(Clone)]
pub(crate) struct Gateway {
    pub(crate) router: Arc<Router>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) auth: Arc<Guard>,
    pub(crate) plugins: Arc<Plugins>,
    pub(crate) domains: Domains,
    pub(crate) endpoints: PerEndpoint,
    pub(crate) limits: Arc<Limits>,
    pub(crate) trusted_proxies: TrustedProxies,
    pub(crate) access_log: AccessLog,
    pub(crate) traces: Traces,
    /// What browsers read of failures.
    pub(crate) pages: Arc<Pages>,
    pub(crate) phase: watch::Receiver<Phase>,
    /// WebSockets are to end: this node's grace is all but over.
    pub(crate) farewell: CancellationToken,
    /// All other requests are to end: the grace is over. Each worker has its own, since every request waits for it.
    pub(crate) over: CancellationToken,
    pub(crate) timeouts: Timeouts,
    pub(crate) max_header_bytes: usize,
    pub(crate) underscore_headers: UnderscoreHeaders,
    pub(crate) request_ids: RequestIds,
    /// Answers say where their time went.
    pub(crate) server_timing: bool,
    /// HTTP/1 connections are kept between requests; the connection itself knows how long.
    pub(crate) keep: bool,
}

impl Gateway {
    /// Are clients and agents to use other nodes?
    pub(crate) fn is_draining(&self) -> bool {
        self.phase.borrow().is_draining()
    }

    /// To be called before an answer begins. A node that is leaving keeps no connection: clients come back by way of
    /// another, and one that read `keep-alive` would lose its next request.
    pub(crate) fn end_if_leaving(&self, client: &Client<'_>) {
        if self.is_draining() {
            client.keep(false);
        }
    }

    /// Answers a request that goes no further.
    pub(crate) async fn reply(
        &self,
        session: &mut Session,
        ctx: &Request,
        mut head: ResponseHeader,
        body: Bytes,
    ) -> Result<()> {
        if let Some(id) = request_id::told(&head.headers, session.req_header(), self.request_ids) {
            head.insert_header(headers::REQUEST_ID, id)?;
        }
        // To a HEAD there is no body (RFC 9110, section 9.3.2), and HTTP/2 clients insist on it.
        let empty = body.is_empty() || session.req_header().method == Method::HEAD;
        let client = Client::of(&session.downstream_session)?;
        self.end_if_leaving(&client);
        client.queue_head(head, empty)?;
        if !empty {
            client.queue(body, true)?;
        }
        client.flush(self.timeouts.write).await?;
        if !ctx.expects {
            client.settle().await;
        }
        Ok(())
    }
}
