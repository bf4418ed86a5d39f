//! Access to an agent's inspector through its tunnel: `GET /status/upstream/tunnels/ID/requests`.
//!
//! Captured requests are sensitive. The agent must opt in (`inspect.nodes`) and redacts secrets, and this port must
//! require tokens, as for admin commands.

use http::{Method, StatusCode, header};

use crate::admin::message::query::target;
use crate::admin::message::response::{AdminResponse, error, with_type};
use crate::admin::state::State;
use crate::peer::query;
use crate::peer::query::QueryError;

/// A query for an agent's inspector.
pub(crate) struct InspectorQuery {
    tunnel: String,
    /// The path below the inspector's `/api/`, such as `requests?status=5xx`.
    path: String,
}

/// Parses an inspector query, or returns `None` for any other request.
pub(crate) fn parse(method: &Method, path: &str, query: Option<&str>) -> Option<InspectorQuery> {
    let (tunnel, api_path) = path.strip_prefix("/status/upstream/tunnels/")?.split_once('/')?;
    (*method == Method::GET)
        .then(|| InspectorQuery { tunnel: tunnel.to_owned(), path: target(api_path, query) })
}

/// Queries the agent. Responds with 403 if the agent does not allow it.
pub(crate) async fn handle(inspector_query: InspectorQuery, state: &State) -> AdminResponse {
    let agent = inspector_query.tunnel.parse().ok().and_then(|id| state.registry.tunnel(id));
    let Some(agent) = agent else {
        return error(StatusCode::NOT_FOUND, "no_such_tunnel", "this node has no such tunnel");
    };
    match query::query_agent(&agent, &inspector_query.path).await {
        Ok(reply) => {
            let kind = reply.headers.get(header::CONTENT_TYPE);
            let text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
            // Only these two types, so that an agent cannot serve HTML from the admin origin.
            let kind = if text { "text/plain; charset=utf-8" } else { "application/json; charset=utf-8" };
            with_type(reply.status, kind, reply.body)
        }
        Err(QueryError::Refused) => {
            let message =
                "this agent only shows its requests locally; set `inspect.nodes: true` on the agent";
            error(StatusCode::FORBIDDEN, "not_shown", message)
        }
        Err(e @ QueryError::Timeout) => error(StatusCode::GATEWAY_TIMEOUT, "agent_timeout", &e.to_string()),
        Err(e) => error(StatusCode::BAD_GATEWAY, "agent_unreachable", &e.to_string()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Guards `piko requests --tunnel 7 --node X` when X is the node that receives the request.
    #[test]
    fn forward_parameter_is_not_sent_to_the_agent() {
        let api_path = |query| {
            let path = "/status/upstream/tunnels/7/requests";
            parse(&Method::GET, path, query).unwrap().path
        };
        assert_eq!(api_path(Some("forward=x&status=5xx")), "requests?status=5xx");
        assert_eq!(api_path(Some("forward=x")), "requests");
        assert_eq!(api_path(None), "requests");
    }
}
