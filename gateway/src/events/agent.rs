//! An agent's tunnel, as events and the inventory describe it.

use std::net::SocketAddr;

use piko_tunnel::agent_info::AgentInfo;
use serde::{Deserialize, Serialize};

/// Who an agent is. Only `tenant` and `subject` are verified.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AgentIdentity {
    #[serde(flatten)]
    pub(crate) info: AgentInfo,
    /// New at each start of the agent.
    pub(crate) agent_id: String,
    pub(crate) tenant: Option<String>,
    pub(crate) subject: Option<String>,
    pub(crate) version: Option<String>,
}

/// One of an agent's tunnels, with its lanes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TunnelUsage {
    pub(crate) addr: SocketAddr,
    /// RFC 3339 with a fixed width, so that it sorts as text.
    pub(crate) connected_at: String,
    /// From the agent to the node, including HTTP/2 framing.
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
}

/// The data of `agent.connected` and `agent.disconnected`.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct AgentEvent {
    #[serde(flatten)]
    pub(crate) agent: AgentIdentity,
    #[serde(flatten)]
    pub(crate) tunnel: TunnelUsage,
    /// Why the tunnel ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}
