//! The plain-language text of the built-in error page. It depends only on the error code and its status, so it reveals
//! nothing more about an endpoint than they do.

use std::cmp::Ordering;

use http::StatusCode;
use piko_wire::failure::AgentFailure;

const TEMPLATE: &str = include_str!("page.html");
const RETRY: &str =
    "Try again in a few minutes. If it keeps happening, send the details below to the site's owner.";
const CHECK_ADDRESS: &str = "Check the address for typos. If it is right, try again later.";
const SEE_AGENT_LOG: &str = "Check the agent's log and its network connection.";
const SEE_LOG: &str = "Search the node's log for the request ID below.";

/// A hop of a request, in the order in which the request passes them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Hop {
    Client,
    Node,
    Agent,
    Service,
}

/// What the page says about one kind of error.
struct Description {
    failed_hop: Hop,
    /// The state that is shown with the name of the failed hop.
    state: &'static str,
    headline: &'static str,
    /// The visitor's next step.
    visitor: &'static str,
    /// The next step of the site's owner, unless the agent's failure has a hint.
    owner: &'static str,
}

/// Returns the built-in page for an error, with the variables of a custom template still in it.
pub(super) fn template(code: &str, status: StatusCode) -> String {
    let Description { failed_hop, state, headline, visitor, owner } = describe(code, status.as_u16());
    let owner = match AgentFailure::of(code.as_bytes()).map(|failure| failure.row().hint) {
        Some(hint) if !hint.is_empty() => format!("{}.", hint.replace('`', "")),
        _ => owner.to_owned(),
    };

    let hops =
        [(Hop::Client, "Client"), (Hop::Node, "Node"), (Hop::Agent, "Agent"), (Hop::Service, "Service")];
    let hops = hops.map(|(hop, name)| match hop.cmp(&failed_hop) {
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

/// Describes an error. The first arm that matches its code or its status applies.
fn describe(code: &str, status: u16) -> Description {
    match (code, status) {
        ("endpoint_unknown", _) => Description {
            failed_hop: Hop::Agent,
            state: "Not connected",
            headline: "Nothing is online at this address",
            visitor: CHECK_ADDRESS,
            owner: "Start an agent, and check that its endpoint has the name in this address.",
        },
        ("no_upstream", _) => Description {
            failed_hop: Hop::Agent,
            state: "Disconnected",
            headline: "This site is offline",
            visitor: RETRY,
            owner: "Start the agent again. If it is running, check its log and its network connection.",
        },
        ("missing_endpoint" | "invalid_endpoint" | "no_matching_rule", _) => Description {
            failed_hop: Hop::Client,
            state: "Wrong address",
            headline: "There is no site at this address",
            visitor: CHECK_ADDRESS,
            owner: "Use the URL that the agent logs. A load balancer must preserve the Host header.",
        },
        ("endpoint_not_http", _) => Description {
            failed_hop: Hop::Client,
            state: "Wrong protocol",
            headline: "This is not a website",
            visitor: "Ask the owner which program to connect with.",
            owner: "For browsers, use an HTTP listener.",
        },
        ("login_failed", _) | (_, 401) => Description {
            failed_hop: Hop::Client,
            state: "Not signed in",
            headline: "You need to sign in",
            visitor: "Open the site again to sign in, or ask its owner for a password or a token.",
            owner: "Check that the visitor has the credentials that this endpoint requires.",
        },
        (_, 403) => Description {
            failed_hop: Hop::Client,
            state: "Not allowed",
            headline: "You do not have access",
            visitor: "If you should have access, send the details below to the site's owner.",
            owner: SEE_LOG,
        },
        (_, 429) => Description {
            failed_hop: Hop::Client,
            state: "Over the limit",
            headline: "Too many requests",
            visitor: "Wait a moment, then try again.",
            owner: SEE_LOG,
        },
        (_, 413 | 414 | 431) => Description {
            failed_hop: Hop::Client,
            state: "Too large",
            headline: "Your request is too large",
            visitor: "Send a smaller file, shorten the address, or clear this site's cookies.",
            owner: SEE_LOG,
        },
        ("service_timeout" | "upstream_timeout", _) => Description {
            failed_hop: Hop::Service,
            state: "Timed out",
            headline: "This site took too long to respond",
            visitor: RETRY,
            owner: "Check whether the service is slow or stuck, and the agent's log.",
        },
        ("service_no_descriptors" | "tunnel_overloaded", _) => Description {
            failed_hop: Hop::Agent,
            state: "Overloaded",
            headline: "This site is too busy",
            visitor: RETRY,
            owner: "Add another agent for this endpoint.",
        },
        ("endpoint_overloaded", _) => Description {
            failed_hop: Hop::Service,
            state: "Overloaded",
            headline: "This site is too busy",
            visitor: RETRY,
            owner: "Check whether the service is slow.",
        },
        (
            "service_refused" | "service_no_route" | "service_dns" | "no_backend" | "destination_overloaded",
            _,
        ) => Description {
            failed_hop: Hop::Service,
            state: "Unreachable",
            headline: "The app behind this site is not responding",
            visitor: RETRY,
            owner: SEE_AGENT_LOG,
        },
        _ if code.starts_with("service_") => Description {
            failed_hop: Hop::Service,
            state: "Failed",
            headline: "The app behind this site has a problem",
            visitor: RETRY,
            owner: SEE_AGENT_LOG,
        },
        _ if code.starts_with("upstream_") => Description {
            failed_hop: Hop::Agent,
            state: "Interrupted",
            headline: "The connection to this site was lost",
            visitor: RETRY,
            owner: SEE_AGENT_LOG,
        },
        (_, 400..=499 | 501 | 505) => Description {
            failed_hop: Hop::Client,
            state: "Invalid request",
            headline: "Your request was not accepted",
            visitor: CHECK_ADDRESS,
            owner: SEE_LOG,
        },
        _ => Description {
            failed_hop: Hop::Node,
            state: "Unavailable",
            headline: "This site is temporarily unavailable",
            visitor: RETRY,
            owner: SEE_LOG,
        },
    }
}
