//! An authenticated agent, for the lifetime of one of its tunnels.

use std::net::SocketAddr;
use std::time::SystemTime;

use piko_tunnel::agent_info::AgentInfo;

use super::bundle::BundleName;
use super::grant::Grant;
use super::traffic::Traffic;
use crate::events::{AgentEvent, AgentIdentity, Event, TunnelUsage};
use crate::route::target::{Kind, agent_key};

pub(crate) struct Agent {
    pub(in crate::upstream) addr: SocketAddr,
    pub(in crate::upstream) id: String,
    /// The version that it reports.
    pub(in crate::upstream) version: Option<String>,
    pub(crate) info: AgentInfo,
    /// The tenant and endpoints that its token grants.
    pub(in crate::upstream) admitted: Grant,
    /// The name under which it adds lanes.
    pub(in crate::upstream) bundle: BundleName,
    pub(in crate::upstream) traffic: Traffic,
    pub(in crate::upstream) connected_at: SystemTime,
    pub(in crate::upstream) can_resume: bool,
    /// See `Grant::instance`.
    pub(in crate::upstream) instance: Option<[u8; 16]>,
}

impl Agent {
    /// An agent that has reported nothing about itself.
    pub(in crate::upstream) fn new(addr: SocketAddr, admitted: Grant) -> Agent {
        Agent {
            addr,
            id: addr.to_string(),
            version: None,
            info: AgentInfo::default(),
            admitted,
            bundle: BundleName::random(),
            traffic: Traffic::default(),
            connected_at: SystemTime::now(),
            can_resume: false,
            instance: None,
        }
    }

    pub(in crate::upstream) fn kind(&self) -> Kind {
        let agent_id = self.id.clone();
        let version = self.version.clone();
        Kind::Agent { addr: self.addr, agent_id, key: agent_key(&self.id), version }
    }

    pub(crate) fn identity(&self) -> AgentIdentity {
        AgentIdentity {
            info: self.info.clone(),
            agent_id: self.id.clone(),
            tenant: self.admitted.tenant.as_ref().map(ToString::to_string),
            subject: self.admitted.claims().and_then(|claims| Some(claims.subject()?.to_owned())),
            version: self.version.clone(),
        }
    }

    /// The `exp` claim of its current token, in seconds since the epoch.
    pub(crate) fn token_expires_at(&self) -> Option<u64> {
        Some(self.admitted.claims()?.json().get("exp")?.as_f64()? as u64)
    }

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
