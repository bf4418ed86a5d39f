//! What `GET /status/explain` answers, and how each way to an upstream is put into words.

use piko_wire::{NodeId, Protocol};
use serde::Serialize;

use crate::error::Failure;
use crate::proxy::limiter::Usage;
use crate::route::explain::{CandidateView, To};
use crate::route::state::CandidateState;

/// `GET /status/explain`.
#[derive(Debug, Serialize)]
pub(crate) struct Explanation {
    /// The node that says so.
    pub(super) node: NodeId,
    /// An upstream would take the request now.
    pub(super) served: bool,
    /// How the endpoint is found.
    pub(super) rule: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) endpoint: Option<String>,
    /// The wildcard that takes it, where that is another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) listener: Option<String>,
    pub(super) protocol: Protocol,
    /// What the client would read, if nobody takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<ErrorView>,
    pub(super) candidates: Vec<Row>,
    /// The plugins that see it, in their order. Each may answer it, or send it elsewhere.
    pub(super) plugins: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) limits: Vec<Usage>,
    /// What else there is to know.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct ErrorView {
    pub(super) code: &'static str,
    pub(super) status: u16,
    pub(super) message: &'static str,
    /// For how many seconds the endpoint has had no upstream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gone_s: Option<u64>,
}

/// One way.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    /// The node whose agents it leads to.
    pub(super) node: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) agent: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) addr: Option<String>,
    pub(super) upstreams: u32,
    pub(super) state: &'static str,
    /// The part of new requests that it gets, from 0 to 1.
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
        let (state, share, inflight) = (candidate.state.as_str(), round(candidate.share), candidate.inflight);
        match candidate.to {
            To::Here { agent, addr, down, out } => {
                let out = out.filter(|_| !down);
                let why = match candidate.state {
                    CandidateState::Good => "an agent of this node".to_owned(),
                    CandidateState::Ejected if down => {
                        "its own health probe says that the service does not work".to_owned()
                    }
                    CandidateState::Ejected | CandidateState::HalfOpen => {
                        let fault = out.map_or("fails", |(fault, _)| fault.as_str());
                        let next = if candidate.state == CandidateState::HalfOpen {
                            ": the next request that may be repeated tries it"
                        } else {
                            ""
                        };
                        format!("set aside for what its service did ({fault}){next}")
                    }
                    CandidateState::Suspect => {
                        "the agent has not answered on its tunnel for a second or more".to_owned()
                    }
                    _ => "the agent is leaving".to_owned(),
                };
                let tried_in_secs = out.map(|(_, left)| left.as_secs_f64().ceil() as u64);
                let (agent, addr) = (Some(agent), Some(addr.to_string()));
                Row {
                    node: local.clone(),
                    agent,
                    addr,
                    upstreams: 1,
                    state,
                    share,
                    inflight,
                    why,
                    tried_in_secs,
                }
            }
            To::Node { id, upstreams, aside, through } => {
                let by = through.map(|via| format!(" by way of node {via}")).unwrap_or_default();
                let why = match candidate.state {
                    CandidateState::Good => {
                        format!("agents of another node{by}; {aside} of them set aside there")
                    }
                    CandidateState::AlsoHere => {
                        "its agents have tunnels to this node, too: no hop is needed".to_owned()
                    }
                    CandidateState::NoLink => "no link to that node, nor one by way of another".to_owned(),
                    CandidateState::Suspect => "the link to that node does not answer".to_owned(),
                    _ => format!("that node has set {aside} of them aside{by}"),
                };
                Row {
                    node: id,
                    agent: None,
                    addr: None,
                    upstreams,
                    state,
                    share,
                    inflight,
                    why,
                    tried_in_secs: None,
                }
            }
        }
    }
}

/// To three places: it is for people.
fn round(share: f64) -> f64 {
    (share * 1e3).round() / 1e3
}
