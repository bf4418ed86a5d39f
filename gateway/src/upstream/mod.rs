//! The upstream port, where agents open tunnels and register listeners.

mod admit;
mod advertise;
mod agent;
mod bundle;
mod changes;
mod cluster_size;
mod grant;
mod handover;
mod handshake;
mod lanes;
mod outage;
mod pacing;
mod park;
mod rebalance;
mod record;
mod reloads;
mod renew;
pub(crate) mod replaced;
mod reports;
mod resume;
mod serve;
mod shared;
pub(crate) mod siblings;
mod suspended;
mod timer;
mod traffic;
mod tunnel;
mod tunnels;
mod yamux;

pub(crate) use resume::serve_relayed;
pub(crate) use serve::{AgentHandoff, UpstreamParts, UpstreamPort};
pub(crate) use shared::UpstreamOptions;
pub(crate) use tunnels::Tunnels;
