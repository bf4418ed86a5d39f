//! Before a request goes on: its head is parsed, its client admitted, its endpoint found.

use http::{HeaderName, Version, header};
use piko_auth::AdmittedRequest;
use piko_plugin_host::ResponseChain;
use piko_tunnel::boxed::boxed;
use piko_wire::{EndpointKey, headers};
use pingora_error::Result;
use pingora_http::RequestHeader;
use pingora_proxy::Session;
use smol_str::SmolStr;

use super::context::Request;
use super::filter::request_id;
use super::filter::wasm;
use super::filter::wasm::{Decision, RequestFacts};
use super::gateway::Gateway;
use super::head::parse;
use super::head::parse::ParsedHead;
use super::trace;
use crate::config::UnderscoreHeaders;
use crate::error::Failure;
use crate::route::RequestedName;

/// Header fields of one request. A field of two letters costs 300 bytes for as long as the request is at work, and one byte
/// of the client's by HTTP/2: thousands in each would fill a node's memory. Browsers send some 200, nearly all of them
/// cookies.
const MAX_FIELDS: usize = 500;

impl Gateway {
    /// Parses the head and leaves in it what is for the service and the plugins.
    pub(crate) fn parse(&self, session: &mut Session, ctx: &mut Request) -> Result<(), Failure> {
        let head = session.req_header_mut();
        normalize_connection(head).map_err(|_| Failure::BadRequest)?;
        // This node answers it, see `Client::send_continue`.
        head.remove_header(&header::EXPECT);
        request_id::settle(head, self.request_ids).map_err(|_| Failure::BadRequest)?;
        self.trace(session, ctx).map_err(|_| Failure::BadRequest)?;
        let head = session.req_header_mut();
        self.settle_underscores(head)?;
        let http2 = head.version == Version::HTTP_2;
        let bodiless = http2 && session.downstream_session.is_body_empty();
        let head = session.req_header();
        ctx.incoming = ParsedHead::parse(head, bodiless)?;
        ctx.request_size = ctx.incoming.header_bytes + head.uri.path().len();
        if ctx.incoming.header_bytes > self.max_header_bytes || head.headers.len() > MAX_FIELDS {
            return Err(Failure::HeadersTooLarge);
        }
        Ok(())
    }

    /// CGI, WSGI and PHP know `X_Tenant` and `X-Tenant` by one name: a client could speak as a plugin or as
    /// this node by the former.
    fn settle_underscores(&self, head: &mut RequestHeader) -> Result<(), Failure> {
        let underscored = |name: &&HeaderName| name.as_str().contains('_');
        if self.underscore_headers == UnderscoreHeaders::Pass
            || !head.headers.keys().any(|name| underscored(&name))
        {
            return Ok(());
        }
        if self.underscore_headers == UnderscoreHeaders::Reject {
            return Err(Failure::UnderscoreHeader);
        }
        let names: Vec<HeaderName> = head.headers.keys().filter(underscored).cloned().collect();
        for name in names {
            head.remove_header(&name);
        }
        Ok(())
    }

    /// Who asks, and as whose. The token that was used up here is gone then: it would open this port to any
    /// plugin or service that reads it.
    pub(crate) async fn admit(&self, session: &mut Session) -> Result<AdmittedRequest, Failure> {
        let head = session.req_header_mut();
        let authority = parse::authority(head).ok().flatten();
        let domain = authority.and_then(|authority| self.domains.tenant(authority));
        let admitted = self.auth.admit(&head.headers, domain).await.map_err(Failure::Denied)?;
        if let Some(spent) = &admitted.spent {
            head.remove_header(spent);
        }
        Ok(admitted)
    }

    /// Which endpoint, by the client's word and the plugins'. True when a plugin has answered.
    pub(crate) async fn find_endpoint(
        &self,
        session: &mut Session,
        ctx: &mut Request,
        admitted: &AdmittedRequest,
    ) -> Result<bool> {
        let head = session.req_header();
        let authority = parse::authority(head).map_err(Failure::into_error)?;
        let asked = ctx.incoming.asked(head, &self.domains);
        let found = asked.and_then(|asked| self.router.resolve(&admitted.tenant, &asked));
        let destination = match self.plugins.current() {
            None => found.map_err(Failure::into_error)?,
            Some(chain) => {
                let authority: SmolStr = authority.unwrap_or_default().into();
                let known = RequestFacts {
                    found,
                    authority: authority.clone(),
                    client: ctx.client_info.address(),
                    admitted,
                };
                let decision = boxed(|| wasm::on_request(chain, session, known)).await;
                trace::plugins(ctx);
                let destination = match decision? {
                    Decision::Go(destination, taken) => {
                        ctx.taken = Some(taken).filter(ResponseChain::wants_response);
                        destination
                    }
                    Decision::Elsewhere(EndpointKey { tenant, endpoint }, taken) => {
                        ctx.taken = Some(taken).filter(ResponseChain::wants_response);
                        let resolved = self.router.resolve(&tenant, &RequestedName::Exact(endpoint));
                        resolved.map_err(Failure::into_error)?
                    }
                    Decision::Failed(by) => {
                        ctx.plugin = by.last().map(SmolStr::from);
                        return Err(Failure::Plugin.into_error());
                    }
                    Decision::Answer(endpoint, head, body, by) => {
                        ctx.endpoint = endpoint;
                        ctx.plugin = by.last().map(SmolStr::from);
                        Box::pin(self.reply(session, ctx, *head, body)).await?;
                        return Ok(true);
                    }
                };
                // After the last plugin: one may have named another part of a wildcard than the client's host does.
                if !destination.fits_host(&authority) {
                    return Err(Failure::NotPermitted.into_error());
                }
                destination
            }
        };
        // After the last plugin: what is permitted and what is routed are one value.
        if !destination.all_permitted(|endpoint| admitted.permits(endpoint)) {
            return Err(Failure::NotPermitted.into_error());
        }
        ctx.listener = Some(destination.listener());
        ctx.endpoint = Some(destination.endpoint);
        Ok(false)
    }
}

/// What `Connection` names goes before anybody sets a header of the same name.
fn normalize_connection(request: &mut RequestHeader) -> Result<()> {
    let Some((names, connection)) = headers::normalize_connection(&request.headers) else { return Ok(()) };
    for name in names {
        request.remove_header(&name);
    }
    match connection {
        Some(value) => request.insert_header(header::CONNECTION, value),
        None => {
            request.remove_header(&header::CONNECTION);
            Ok(())
        }
    }
}
