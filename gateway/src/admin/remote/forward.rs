//! Forwarding of admin requests to another node (`?forward=<node id>`).
//!
//! Requests go over the peer link and never to an advertised address, which a node could point at any host. This node
//! verifies the credentials and does not forward them.

use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use piko_wire::NodeId;
use tracing::debug;

use crate::admin::message::query::target;
use crate::admin::message::response::{AdminResponse, error, name_node, status};
use crate::admin::state::State;
use crate::peer::query;
use crate::peer::query::QueryError;

/// Forwards the request. Responds with 404 if the node is unknown, 502 if it is unreachable, and 504 on timeout.
pub(crate) async fn to_node(node: &NodeId, state: &State, request: &Request<Incoming>) -> AdminResponse {
    if !state.table.knows(node) {
        return status(StatusCode::NOT_FOUND);
    }
    let target = target(request.uri().path(), request.uri().query());
    match query::query(&state.links, node, request.method(), &target).await {
        Ok(reply) => {
            let mut response = Response::new(Full::new(reply.body));
            *response.status_mut() = reply.status;
            for name in [header::CONTENT_TYPE, header::LOCATION] {
                if let Some(value) = reply.headers.get(&name) {
                    response.headers_mut().insert(name, value.clone());
                }
            }
            name_node(&mut response, node);
            response
        }
        Err(e) => {
            debug!(node.id = %node, error = %e, "failed to forward a status request");
            let (status, code) = match &e {
                QueryError::NoLink => (StatusCode::BAD_GATEWAY, "no_link"),
                QueryError::Failed(_)
                | QueryError::Refused
                | QueryError::TooLarge
                | QueryError::Malformed => (StatusCode::BAD_GATEWAY, "node_unreachable"),
                QueryError::Timeout => (StatusCode::GATEWAY_TIMEOUT, "node_timeout"),
            };
            error(status, code, &e.to_string())
        }
    }
}
