//! WASM plugins: hands the request and response to the plugin chain and applies its verdicts.

mod request;
mod response;

use std::sync::Arc;

use piko_plugin_host::Completion;
use piko_tunnel::boxed::boxed;
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::{Filter, Flow, Report, Step};
use crate::config::ProxyConfig;
use crate::plugins::Plugins;
use crate::proxy::context::RequestContext;
use crate::route::Router;
use request::RequestHooks;

/// Runs the current plugin chain, which reloads independently of the policy and matches endpoints itself.
pub(crate) struct WasmFilter {
    plugins: Arc<Plugins>,
    request: RequestHooks,
}

impl WasmFilter {
    pub(crate) fn new(config: &ProxyConfig, plugins: Arc<Plugins>, router: Arc<Router>) -> WasmFilter {
        WasmFilter { plugins, request: RequestHooks::new(&config.http, router) }
    }
}

impl Filter for WasmFilter {
    fn request_filter<'a>(&'a self, session: &'a mut Session, ctx: &'a mut RequestContext) -> Step<'a, Flow> {
        match self.plugins.current() {
            Some(chain) => Step::Pending(boxed(|| self.request.run(chain.start(), session, ctx))),
            None => Step::Ready(Ok(Flow::Continue)),
        }
    }

    fn response_filter<'a>(
        &'a self,
        _: &'a Session,
        head: &'a mut ResponseHeader,
        ctx: &'a mut RequestContext,
    ) -> Step<'a, ()> {
        match &ctx.plugins {
            Some(exchange) if exchange.wants_response() => Step::Pending(boxed(|| response::run(head, ctx))),
            Some(exchange) => Step::Ready(response::apply(exchange.response_edits(), head)),
            None => Step::Ready(Ok(())),
        }
    }

    fn local_reply_filter(&self, _: &Session, head: &mut ResponseHeader, ctx: &RequestContext) -> Result<()> {
        ctx.plugins.as_ref().map_or(Ok(()), |exchange| response::apply(exchange.response_edits(), head))
    }

    fn explain(&self, report: &mut Report<'_>) {
        let endpoint = report.endpoint.map(EndpointKey::to_smolstr);
        report.plugins =
            self.plugins.current().map(|chain| chain.seeing(endpoint.as_deref())).unwrap_or_default();
    }
}

/// Runs the plugins of an endpoint that a route chose after [`WasmFilter`], which also runs their later hooks.
pub(crate) struct TargetPluginsFilter(RequestHooks);

impl TargetPluginsFilter {
    pub(crate) fn new(config: &ProxyConfig, router: Arc<Router>) -> TargetPluginsFilter {
        TargetPluginsFilter(RequestHooks::new(&config.http, router))
    }
}

impl Filter for TargetPluginsFilter {
    fn request_filter<'a>(&'a self, session: &'a mut Session, ctx: &'a mut RequestContext) -> Step<'a, Flow> {
        let is_routed = ctx.is_routed_after_plugins();
        match ctx.plugins.take_if(|_| is_routed) {
            Some(exchange) => Step::Pending(boxed(|| self.0.run(*exchange, session, ctx))),
            None => Step::Ready(Ok(Flow::Continue)),
        }
    }
}

/// Ends the request for its plugins, which starts their `on-complete`.
pub(crate) fn complete(session: &Session, ctx: &mut RequestContext, status: u16, error: Option<&str>) {
    if let Some(exchange) = ctx.plugins.take().filter(|exchange| exchange.wants_completion()) {
        exchange.complete(Completion {
            status,
            error: error.map(str::to_owned),
            bytes_in: session.body_bytes_read() as u64,
            bytes_out: session.body_bytes_sent() as u64,
            duration_ms: ctx.started.elapsed().as_millis() as u64,
        });
    }
}
