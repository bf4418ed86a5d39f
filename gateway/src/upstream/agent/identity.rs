//! An authenticated agent, for the lifetime of one of its tunnels.

use std::net::SocketAddr;
use std::time::SystemTime;

use piko_tunnel::agent_info::AgentInfo;

use super::bundle::BundleName;
use super::grant::Grant;
use super::traffic::Traffic;
use crate::events::{AgentEvent, AgentIdentity, Event, TunnelUsage};
use crate::route::target::{Kind, agent_key};

/// An agent as one of its tunnels knows it: what the handshake has reported, and what its token grants.
pub(crate) struct Agent {
    pub(in crate::upstream) addr: SocketAddr,
    /// The ID that the agent reports, or else its address.
    pub(in crate::upstream) id: String,
    /// The version that the agent reports.
    pub(in crate::upstream) version: Option<String>,
    pub(crate) info: AgentInfo,
    /// The tenant and endpoints that the agent's token grants.
    pub(in crate::upstream) grant: Grant,
    /// The name under which the agent adds lanes to this tunnel.
    pub(in crate::upstream) bundle: BundleName,
    pub(in crate::upstream) traffic: Traffic,
    pub(in crate::upstream) connected_at: SystemTime,
    /// Whether the agent has offered resumption in its handshake.
    pub(in crate::upstream) can_resume: bool,
    /// The name that the agent keeps across restarts, as [`Grant::instance`] scopes it.
    pub(in crate::upstream) instance: Option<[u8; 16]>,
}

impl Agent {
    /// Creates an agent that has reported nothing about itself.
    pub(in crate::upstream) fn new(addr: SocketAddr, grant: Grant) -> Agent {
        Agent {
            addr,
            id: addr.to_string(),
            version: None,
            info: AgentInfo::default(),
            grant,
            bundle: BundleName::random(),
            traffic: Traffic::default(),
            connected_at: SystemTime::now(),
            can_resume: false,
            instance: None,
        }
    }

    /// Describes the agent as a routing target.
    pub(in crate::upstream) fn kind(&self) -> Kind {
        let agent_id = self.id.clone();
        let version = self.version.clone();
        Kind::Agent { addr: self.addr, agent_id, key: agent_key(&self.id), version }
    }

    pub(crate) fn identity(&self) -> AgentIdentity {
        AgentIdentity {
            info: self.info.clone(),
            agent_id: self.id.clone(),
            tenant: self.grant.tenant.as_ref().map(ToString::to_string),
            subject: self.grant.claims().and_then(|claims| Some(claims.subject()?.to_owned())),
            version: self.version.clone(),
        }
    }

    /// Returns the `exp` claim of the agent's current token, in seconds since the epoch.
    pub(crate) fn token_expires_at(&self) -> Option<u64> {
        Some(self.grant.claims()?.json().get("exp")?.as_f64()? as u64)
    }

    /// Returns the tunnel's address, start time and byte counts, which include its lanes.
    pub(crate) fn usage(&self) -> TunnelUsage {
        let [bytes_in, bytes_out] = self.traffic.bytes();
        let connected_at = humantime::format_rfc3339_seconds(self.connected_at).to_string();
        TunnelUsage { addr: self.addr, connected_at, bytes_in, bytes_out }
    }

    pub(in crate::upstream) fn connected(&self) -> Event {
        Event::AgentConnected(self.event(None))
    }

    pub(in crate::upstream) fn disconnected(&self, reason: String) -> Event {
        Event::AgentDisconnected(self.event(Some(reason)))
    }

    fn event(&self, reason: Option<String>) -> Box<AgentEvent> {
        Box::new(AgentEvent { agent: self.identity(), tunnel: self.usage(), reason })
    }
}
