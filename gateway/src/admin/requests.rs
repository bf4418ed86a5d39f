//! Access to an agent's inspector through its tunnel: `GET /status/upstream/tunnels/ID/requests`.
//!
//! Captured requests are sensitive. The agent must opt in (`inspect.nodes`) and redacts secrets, and this port must
//! require tokens, as for admin commands.

use http::{Method, StatusCode, header};

use super::query::target;
use super::response::{Answer, error, with_type};
use super::state::State;
use crate::peer::query;
use crate::peer::query::QueryError;

/// A query for an agent's inspector.
pub(super) struct Question {
    tunnel: String,
    /// The path below the inspector's `/api/`, such as `requests?status=5xx`.
    path: String,
}

/// Parses an inspector query, or returns `None` for any other request.
pub(super) fn question(method: &Method, path: &str, query: Option<&str>) -> Option<Question> {
    let (tunnel, asked) = path.strip_prefix("/status/upstream/tunnels/")?.split_once('/')?;
    (*method == Method::GET).then(|| Question { tunnel: tunnel.to_owned(), path: target(asked, query) })
}

/// Queries the agent. Responds with 403 if the agent does not allow it.
pub(super) async fn answer(question: Question, state: &State) -> Answer {
    let agent = question.tunnel.parse().ok().and_then(|id| state.registry.tunnel(id));
    let Some(agent) = agent else {
        return error(StatusCode::NOT_FOUND, "no_such_tunnel", "this node has no such tunnel");
    };
    match query::query_agent(&agent, &question.path).await {
        Ok(told) => {
            let kind = told.headers.get(header::CONTENT_TYPE);
            let text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
            // Only these two types, so that an agent cannot serve HTML from the admin origin.
            let kind = if text { "text/plain; charset=utf-8" } else { "application/json; charset=utf-8" };
            with_type(told.status, kind, told.body)
        }
        Err(QueryError::Refused) => {
            let words = "this agent only shows its requests locally; set `inspect.nodes: true` on the agent";
            error(StatusCode::FORBIDDEN, "not_shown", words)
        }
        Err(e @ QueryError::Late) => error(StatusCode::GATEWAY_TIMEOUT, "agent_timeout", &e.to_string()),
        Err(e) => error(StatusCode::BAD_GATEWAY, "agent_unreachable", &e.to_string()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Guards `piko requests --tunnel 7 --node X` when X is the node that receives the request.
    #[test]
    fn an_agent_is_not_told_which_node_was_to_ask_it() {
        let asked = |query| {
            let path = "/status/upstream/tunnels/7/requests";
            question(&Method::GET, path, query).unwrap().path
        };
        assert_eq!(asked(Some("forward=x&status=5xx")), "requests?status=5xx");
        assert_eq!(asked(Some("forward=x")), "requests");
        assert_eq!(asked(None), "requests");
    }
}
