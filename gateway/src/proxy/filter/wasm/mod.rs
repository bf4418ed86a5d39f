//! The bridge to the WASM plugins, which hands them the request and the response, and applies their verdicts.
//!
//! Start at [`request`], which runs the request hooks during admission. [`authenticate`] runs a plugin as a method of a
//! policy, [`response`] runs the hooks for an upstream's response, and [`local`] those for the node's own. The other
//! files convert heads, bodies and errors between the node's types and the plugin host's.

pub(in crate::proxy) mod authenticate;
mod client_body;
pub(crate) mod error;
mod head;
pub(crate) mod local;
pub(crate) mod request;
pub(crate) mod response;

use piko_plugin_host::Completion;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;

use crate::proxy::context::RequestContext;
use crate::proxy::grpc_error;

/// Ends the request for its plugins, which starts their `on-complete`. `response` is the head that was sent, if any.
pub(crate) fn complete(
    session: &Session,
    ctx: &mut RequestContext,
    response: Option<&ResponseHeader>,
    error: Option<&str>,
) {
    let Some(exchange) = ctx.current.plugins.take() else { return };
    if exchange.wants_completion() {
        exchange.complete(Completion {
            status: response.map_or(0, |head| grpc_error::http_status(head).as_u16()),
            error: error.map(str::to_owned),
            bytes_in: session.body_bytes_read() as u64,
            bytes_out: session.body_bytes_sent() as u64,
            duration_ms: ctx.started.elapsed().as_millis() as u64,
        });
    }
}
