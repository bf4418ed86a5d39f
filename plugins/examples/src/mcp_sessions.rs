//! MCP sessions that stay with their server. The session ID that the client holds names the agent, so nodes store
//! nothing.

use piko_plugin_sdk::{
    Config, Plugin, Request, Response, ResponseHead, ResponseVerdict, Result, Verdict, plugin,
};

const SESSION: &str = "mcp-session-id";

struct McpSessions;

#[plugin]
impl Plugin for McpSessions {
    fn new(_: &Config) -> Result<Self> {
        Ok(McpSessions)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let Some(id) = request.header(SESSION) else { return Ok(Verdict::Next) };
        // The client holds `AGENT.SESSION`, and an agent's ID has no dot.
        let (agent, session) = id.split_once('.').unwrap_or_default();
        // No other agent knows the session, so the choice is strict.
        let strict = true;
        if request.set_upstream(agent, strict).is_err() {
            return Ok(Response::text(404, "unknown session\n").into());
        }
        request.set_header(SESSION, session)?;
        Ok(Verdict::Next)
    }

    fn on_response(&self, _: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        if let Some(session) = response.header(SESSION)
            && let Some(agent) = response.upstream()
        {
            response.set_header(SESSION, format!("{agent}.{session}"))?;
        }
        Ok(ResponseVerdict::Next)
    }

    /// Responds with 404 if the session's agent is gone, which tells an MCP client to start a new session.
    fn on_local_response(&self, request: &Request, response: &ResponseHead, _: &[u8]) -> Result<()> {
        if request.header(SESSION).is_some() && response.error_code().as_deref() == Some("no_upstream") {
            response.set_status(404)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_returns_to_its_agent() {
        let response = ResponseHead::new(200).with_upstream("agent-1").with_header(SESSION, "a.b");
        McpSessions.on_response(&Request::post("/mcp"), &response).unwrap();
        let request = Request::post("/mcp").with_header(SESSION, response.header(SESSION).unwrap());
        assert_eq!(McpSessions.on_request(&request).unwrap(), Verdict::Next);
        assert_eq!(request.chosen_upstream(), Some(("agent-1".into(), true)));
        assert_eq!(request.header(SESSION).unwrap(), "a.b");
    }

    #[test]
    fn a_session_without_an_agent_is_not_found() {
        let request = Request::post("/mcp").with_header(SESSION, "a");
        assert_eq!(McpSessions.on_request(&request).unwrap().status(), Some(404));
        for (request, status) in [(request, 404), (Request::post("/mcp"), 502)] {
            let response = ResponseHead::new(502).with_error_code("no_upstream");
            McpSessions.on_local_response(&request, &response, b"").unwrap();
            assert_eq!(response.status(), status);
        }
    }
}
