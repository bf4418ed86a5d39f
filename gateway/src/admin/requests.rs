//! `GET /status/upstream/tunnels/ID/requests`: what the inspector of an agent keeps, asked over the agent's tunnel.
//!
//! These are other people's requests. So the agent has to permit it (`inspect.nodes`), and hides their secrets; and this port
//! has to ask for tokens, as for an order.

use http::{Method, StatusCode, header};

use super::query::target;
use super::response::{Answer, error, with_type};
use super::state::State;
use crate::peer::query;
use crate::peer::query::QueryError;

/// A question for the agent of a tunnel.
pub(super) struct Question {
    tunnel: String,
    /// As its inspector has it below `/api/`: `requests?status=5xx`.
    path: String,
}

/// Is it one? What is asked of an agent has the names that its inspector has.
pub(super) fn question(method: &Method, path: &str, query: Option<&str>) -> Option<Question> {
    let (tunnel, asked) = path.strip_prefix("/status/upstream/tunnels/")?.split_once('/')?;
    (*method == Method::GET).then(|| Question { tunnel: tunnel.to_owned(), path: target(asked, query) })
}

/// Asks the agent: 403 where it does not permit that.
pub(super) async fn answer(question: Question, state: &State) -> Answer {
    let agent = question.tunnel.parse().ok().and_then(|id| state.registry.tunnel(id));
    let Some(agent) = agent else {
        return error(StatusCode::NOT_FOUND, "no_such_tunnel", "this node has no such tunnel (any more)");
    };
    match query::query_agent(&agent, &question.path).await {
        Ok(told) => {
            let kind = told.headers.get(header::CONTENT_TYPE);
            let text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
            // One of two, whatever the agent says: its answer must not become a page of this port.
            let kind = if text { "text/plain; charset=utf-8" } else { "application/json; charset=utf-8" };
            with_type(told.status, kind, told.body)
        }
        Err(QueryError::Refused) => {
            let words = "this agent shows its requests on its own machine only; `inspect.nodes: true` there permits it";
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

    /// `piko requests --tunnel 7 --node X` failed where X was the node that was asked.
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
