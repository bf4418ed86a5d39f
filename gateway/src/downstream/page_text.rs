//! The plain-language text of the built-in error page. It depends only on the error code and its status, so it reveals
//! nothing more about an endpoint than they do.

use std::cmp::Ordering;

use http::StatusCode;
use piko_wire::failure::AgentFailure;

const TEMPLATE: &str = include_str!("page.html");
const RETRY: &str =
    "Try again in a few minutes. If it keeps happening, send the details below to the site's owner.";
const SEE_LOG: &str = "Search the node's log for the request ID below.";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Hop {
    Client,
    Node,
    Agent,
    Service,
}

/// The built-in page for an error, with the variables of a custom template still in it.
pub(super) fn template(code: &str, status: StatusCode) -> String {
    let (failed, [state, headline, visitor, owner]) = describe(code, status.as_u16());
    let hint =
        AgentFailure::of(code.as_bytes()).map(|failure| failure.row().hint).filter(|hint| !hint.is_empty());
    let owner = hint.map_or_else(|| owner.to_owned(), |hint| format!("{}.", hint.replace('`', "")));
    let hops =
        [(Hop::Client, "Client"), (Hop::Node, "Node"), (Hop::Agent, "Agent"), (Hop::Service, "Service")];
    let hops = hops.map(|(hop, name)| match hop.cmp(&failed) {
        Ordering::Less => format!(r#"<li class="ok"><b>{name}</b> Working</li>"#),
        Ordering::Equal => format!(r#"<li class="failed"><b>{name}</b> {state}</li>"#),
        Ordering::Greater => format!("<li><b>{name}</b></li>"),
    });
    TEMPLATE
        .replace("{{headline}}", headline)
        .replace("{{hops}}", &hops.concat())
        .replace("{{visitor}}", visitor)
        .replace("{{owner}}", &owner)
}

/// The hop that failed; then its state, the headline, and the next steps of the visitor and of the owner.
fn describe(code: &str, status: u16) -> (Hop, [&'static str; 4]) {
    let check_address = "Check the address for typos. If it is right, try again later.";
    let agent_log = "Check the agent's log and its network connection.";
    match (code, status) {
        ("endpoint_unknown", _) => {
            let owner = "Start an agent, and check that its endpoint has the name in this address.";
            (Hop::Agent, ["Not connected", "Nothing is online at this address", check_address, owner])
        }
        ("no_upstream", _) => {
            let owner = "Start the agent again. If it is running, check its log and its network connection.";
            (Hop::Agent, ["Disconnected", "This site is offline", RETRY, owner])
        }
        ("missing_endpoint" | "invalid_endpoint" | "no_matching_rule", _) => {
            let owner = "Use the URL that the agent logs. A load balancer must preserve the Host header.";
            (Hop::Client, ["Wrong address", "There is no site at this address", check_address, owner])
        }
        ("endpoint_not_http", _) => {
            let visitor = "Ask the owner which program to connect with.";
            (
                Hop::Client,
                ["Wrong protocol", "This is not a website", visitor, "For browsers, use an HTTP listener."],
            )
        }
        ("login_failed", _) | (_, 401) => {
            let visitor = "Open the site again to sign in, or ask its owner for a password or a token.";
            let owner = "Check that the visitor has the credentials that this endpoint requires.";
            (Hop::Client, ["Not signed in", "You need to sign in", visitor, owner])
        }
        (_, 403) => {
            let visitor = "If you should have access, send the details below to the site's owner.";
            (Hop::Client, ["Not allowed", "You do not have access", visitor, SEE_LOG])
        }
        (_, 429) => {
            (Hop::Client, ["Over the limit", "Too many requests", "Wait a moment, then try again.", SEE_LOG])
        }
        (_, 413 | 414 | 431) => {
            let visitor = "Send a smaller file, shorten the address, or clear this site's cookies.";
            (Hop::Client, ["Too large", "Your request is too large", visitor, SEE_LOG])
        }
        ("service_timeout" | "upstream_timeout", _) => {
            let owner = "Check whether the service is slow or stuck, and the agent's log.";
            (Hop::Service, ["Timed out", "This site took too long to respond", RETRY, owner])
        }
        ("service_no_descriptors" | "tunnel_overloaded", _) => (
            Hop::Agent,
            ["Overloaded", "This site is too busy", RETRY, "Add another agent for this endpoint."],
        ),
        ("endpoint_overloaded", _) => (
            Hop::Service,
            ["Overloaded", "This site is too busy", RETRY, "Check whether the service is slow."],
        ),
        (
            "service_refused" | "service_no_route" | "service_dns" | "no_backend" | "destination_overloaded",
            _,
        ) => (Hop::Service, ["Unreachable", "The app behind this site is not responding", RETRY, agent_log]),
        _ if code.starts_with("service_") => {
            (Hop::Service, ["Failed", "The app behind this site has a problem", RETRY, agent_log])
        }
        _ if code.starts_with("upstream_") => {
            (Hop::Agent, ["Interrupted", "The connection to this site was lost", RETRY, agent_log])
        }
        (_, 400..=499 | 501 | 505) => {
            (Hop::Client, ["Invalid request", "Your request was not accepted", check_address, SEE_LOG])
        }
        _ => (Hop::Node, ["Unavailable", "This site is temporarily unavailable", RETRY, SEE_LOG]),
    }
}
