//! Endpoint policies: runs [`crate::policy`] before the plugins, and again if they change the request.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use piko_tunnel::boxed::boxed;
use piko_wire::EndpointKey;
use piko_wire::framing::Framing;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::{Filter, Flow, Step};
use crate::downstream::exchange;
use crate::error::Failure;
use crate::policy::auth::login;
use crate::policy::auth::request::stripped_prefix;
use crate::policy::evaluate::{Evaluation, Origin};
use crate::policy::request::{PolicyRequest, Stop, Token};
use crate::policy::rule::Decision;
use crate::policy::set::PolicySet;
use crate::proxy::context::RequestContext;
use crate::proxy::local_reply::LocalReply;
use crate::route::Router;

/// The position of a [`PolicyFilter`] in the pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "each position is relative to the plugins")]
pub(crate) enum Stage {
    BeforePlugins,
    AfterPlugins,
    /// After the plugins of an endpoint that a route chose in the previous stage.
    AfterTargetPlugins,
}

pub(crate) struct PolicyFilter {
    set: Arc<PolicySet>,
    router: Arc<Router>,
    stage: Stage,
}

impl PolicyFilter {
    pub(crate) fn new(set: &Arc<PolicySet>, router: &Arc<Router>, stage: Stage) -> Option<PolicyFilter> {
        (!set.is_empty()).then(|| PolicyFilter { set: set.clone(), router: router.clone(), stage })
    }

    async fn run(&self, session: &mut Session, ctx: &mut RequestContext) -> Result<Flow> {
        match self.evaluate(session, ctx).await {
            Ok(()) => Ok(Flow::Continue),
            Err(Stop::Fail(failure)) => Err(failure.into_error()),
            Err(Stop::Respond(response)) => Ok(Flow::Respond(Box::new(LocalReply::framed(*response)?))),
        }
    }

    async fn evaluate(&self, session: &mut Session, ctx: &mut RequestContext) -> Result<(), Stop> {
        let identity = ctx.identity.as_ref().ok_or(Failure::Internal)?;
        let permits = |endpoint: &EndpointKey| identity.permits(endpoint);
        let mut request = PolicyRequest {
            host: ctx.head.host().unwrap_or_default(),
            is_secure: ctx.client_info.is_secure(&session.req_header().headers),
            client: ctx.client_info.address(),
            protocol: ctx.head.protocol(),
            tls: exchange::tls_of(session.req_header()).cloned(),
            token: Token {
                status: ctx.token_error.map_or(Ok(()), Err),
                claims: identity.claims.as_ref().map(|claims| claims.json()),
                tenant: identity.tenant.as_ref(),
                permits: &permits,
            },
            router: Some(&self.router),
            stripped: match self.stage {
                Stage::BeforePlugins => String::new(),
                _ => stripped_prefix(&session.req_header().headers).to_owned(),
            },
            assumed: None,
            head: session.req_header_mut(),
        };
        if let Some(response) = self.serve_login(&request).await? {
            return Err(Stop::Respond(Box::new(response)));
        }
        let Some(mut destination) = ctx.destination.take() else {
            // Without an endpoint there is no policy to replace `proxy.auth`.
            return Ok(request.token.status.map_err(Failure::Denied)?);
        };
        // For the access log of a request that is denied.
        ctx.endpoint = Some(destination.endpoint.clone());
        let state = ctx.state.get_or_insert_default();
        let mut evaluation = Evaluation { set: &self.set, request: &mut request, state };
        if self.stage == Stage::BeforePlugins {
            destination = evaluation.run(destination, Origin::Client).await?;
        } else if !evaluation.state.covers(&destination.endpoint, evaluation.request.head) {
            let routed = evaluation.state.via.len();
            destination = Box::pin(evaluation.run(destination, Origin::Plugin)).await?;
            let via = &evaluation.state.via[routed..];
            if self.stage == Stage::AfterPlugins {
                evaluation.state.is_routed_after_plugins = !via.is_empty();
            } else if let Some(plugins) = ctx.plugins.as_ref().filter(|_| !via.is_empty()) {
                // Plugins get no third turn.
                let target = destination.endpoint.to_smolstr();
                if via.iter().chain([&target]).any(|name| plugins.skips_guard_of(name)) {
                    return Err(Failure::NotPermitted.into());
                }
            }
        }
        if let Some(fallbacks) = &mut ctx.fallbacks {
            evaluation.state.fallbacks.clear();
            for fallback in std::mem::take(&mut fallbacks.destinations) {
                if Box::pin(evaluation.allows_fallback(&fallback)).await {
                    fallbacks.destinations.push_back(fallback);
                }
            }
        }
        ctx.destination = Some(destination);
        if let (Some((rule, max)), Framing::Length(length)) = (state.max_body(), ctx.head.body)
            && length > *max
        {
            rule.count(Decision::Denied, &self.set.decisions);
            state.rule = Some((rule.name.clone(), Decision::Denied));
            return Err(Failure::BodyTooLarge.into());
        }
        Ok(())
    }

    async fn serve_login(&self, request: &PolicyRequest<'_>) -> Result<Option<Response<Bytes>>, Failure> {
        match &self.set.logins {
            Some(logins)
                if self.stage == Stage::BeforePlugins
                    && request.head.uri.path().starts_with(piko_login::PATH_PREFIX) =>
            {
                Box::pin(login::serve(logins, &request.for_auth())).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Whether the plugins have left the request as an earlier stage checked it.
    fn is_checked(&self, session: &Session, ctx: &RequestContext) -> bool {
        if self.stage == Stage::AfterTargetPlugins && !ctx.is_routed_after_plugins() {
            return true;
        }
        let (Some(state), Some(destination)) = (&ctx.state, &ctx.destination) else { return false };
        ctx.fallbacks.is_none()
            && ctx.request_body.is_none()
            && state.covers(&destination.endpoint, session.req_header())
    }

    fn edit_response(
        &self,
        session: &Session,
        response: &mut ResponseHeader,
        ctx: &RequestContext,
    ) -> Result<()> {
        match &ctx.state {
            Some(state) if self.stage == Stage::BeforePlugins => {
                state.edit_response(&session.req_header().headers, response)
            }
            _ => Ok(()),
        }
    }
}

impl Filter for PolicyFilter {
    fn request_filter<'a>(&'a self, session: &'a mut Session, ctx: &'a mut RequestContext) -> Step<'a, Flow> {
        if self.is_checked(session, ctx) {
            return Step::Ready(Ok(Flow::Continue));
        }
        Step::Pending(boxed(|| self.run(session, ctx)))
    }

    fn response_filter<'a>(
        &'a self,
        session: &'a Session,
        response: &'a mut ResponseHeader,
        ctx: &'a mut RequestContext,
    ) -> Step<'a, ()> {
        Step::Ready(self.edit_response(session, response, ctx))
    }

    fn local_reply_filter(
        &self,
        session: &Session,
        response: &mut ResponseHeader,
        ctx: &RequestContext,
    ) -> Result<()> {
        self.edit_response(session, response, ctx)
    }
}
