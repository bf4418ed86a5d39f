//! Response body of `GET /status/explain`, including the description of each candidate.

use piko_wire::NodeId;
use serde::Serialize;

use crate::route::explain::{CandidateTarget, CandidateView};
use crate::route::limiter::Usage;
use crate::route::state::CandidateState;
use piko_policy::Failure;
use piko_policy::Verdict;

/// `GET /status/explain`.
#[derive(Debug, Serialize)]
pub(crate) struct Explanation {
    /// The node that produced the explanation.
    pub(super) node: NodeId,
    /// An upstream would accept the request now.
    pub(super) served: bool,
    /// The rule that selects the endpoint.
    pub(super) rule: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) endpoint: Option<String>,
    /// The wildcard listener that matches, if it differs from the endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) listener: Option<String>,
    /// The address that the client names behind the endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) destination: Option<String>,
    pub(super) protocol: &'static str,
    /// The error that the client would get if the request is not served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<ErrorView>,
    /// The decision of the endpoint's policy, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) policy: Option<Verdict>,
    #[serde(rename = "ways")]
    pub(super) candidates: Vec<Row>,
    /// The plugins that would run, in order. Each may respond to the request or reroute it.
    pub(super) plugins: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) limits: Vec<Usage>,
    /// Additional hints.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct ErrorView {
    pub(super) code: &'static str,
    pub(super) status: u16,
    #[serde(rename = "words")]
    pub(super) message: &'static str,
    /// Seconds since the endpoint's last upstream left.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gone_s: Option<u64>,
}

/// One routing candidate.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    /// The node that the agents are connected to.
    pub(super) node: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) agent: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) addr: Option<String>,
    pub(super) upstreams: u32,
    pub(super) state: &'static str,
    /// 0 is preferred; higher numbers are standbys.
    pub(super) priority: u8,
    /// Whether the listener has access rules of its own. Known only for agents of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) listener_policy: Option<bool>,
    /// Its share of new requests, from 0 to 1.
    pub(super) share: f64,
    pub(super) inflight: usize,
    pub(super) why: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tried_in_secs: Option<u64>,
}

impl ErrorView {
    pub(super) fn of(failure: Failure, gone_s: Option<u64>) -> ErrorView {
        let reply = failure.reply();
        ErrorView { code: reply.code, status: reply.status.as_u16(), message: reply.message, gone_s }
    }
}

impl Row {
    pub(super) fn of(candidate: CandidateView, local: &NodeId) -> Row {
        let state = candidate.state.as_str();
        let share = round(candidate.share);
        let inflight = candidate.inflight;
        let priority = candidate.priority;
        let listener_policy = candidate.has_policy;
        match candidate.to {
            CandidateTarget::Local { agent, addr, down, ejection } => {
                let ejection = if down { None } else { ejection };
                let why = match candidate.state {
                    CandidateState::Standby => standby(priority),
                    CandidateState::Good if listener_policy == Some(true) => {
                        "agent connected to this node; its listener also restricts access".to_owned()
                    }
                    CandidateState::Good => "agent connected to this node".to_owned(),
                    CandidateState::Ejected if down => {
                        "the agent's health check reports the service as unhealthy".to_owned()
                    }
                    CandidateState::Ejected | CandidateState::HalfOpen => {
                        let fault = ejection.map_or("failing", |(fault, _)| fault.as_str());
                        let next = if candidate.state == CandidateState::HalfOpen {
                            "; the next retryable request will probe it"
                        } else {
                            ""
                        };
                        format!("ejected after service failures ({fault}){next}")
                    }
                    CandidateState::Suspect => {
                        "the agent has been unresponsive for at least a second".to_owned()
                    }
                    _ => "the agent is shutting down".to_owned(),
                };
                let tried_in_secs = ejection.map(|(_, left)| left.as_secs_f64().ceil() as u64);
                let agent = Some(agent);
                let addr = Some(addr.to_string());
                Row {
                    node: local.clone(),
                    agent,
                    addr,
                    upstreams: 1,
                    state,
                    priority,
                    listener_policy,
                    share,
                    inflight,
                    why,
                    tried_in_secs,
                }
            }
            CandidateTarget::Node { id, upstreams, ejected, through } => {
                let by = through.map(|via| format!(" via node {via}")).unwrap_or_default();
                let why = match candidate.state {
                    CandidateState::Standby => standby(priority),
                    CandidateState::Good => {
                        format!("agents connected to another node{by}; {ejected} ejected there")
                    }
                    CandidateState::Far => {
                        "that node is over 20 ms away, and a nearer agent has fewer than 8 requests in flight"
                            .to_owned()
                    }
                    CandidateState::AlsoLocal => {
                        "its agents are also connected to this node, so no hop is needed".to_owned()
                    }
                    CandidateState::NoLink => "no direct or relayed link to that node".to_owned(),
                    CandidateState::Suspect => "the link to that node is unresponsive".to_owned(),
                    _ => format!("that node has ejected {ejected} of its upstreams{by}"),
                };
                Row {
                    node: id,
                    agent: None,
                    addr: None,
                    upstreams,
                    state,
                    priority,
                    listener_policy,
                    share,
                    inflight,
                    why,
                    tried_in_secs: None,
                }
            }
        }
    }
}

fn standby(priority: u8) -> String {
    format!("has priority {priority}; an upstream with a lower number is usable")
}

/// Rounds to three decimals for display.
fn round(share: f64) -> f64 {
    (share * 1e3).round() / 1e3
}
