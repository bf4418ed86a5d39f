//! The upstream port: agents ask for a tunnel here, register their listeners, and are kept until they go.

mod changes;
mod lanes;
mod rebalance;
pub(crate) mod replaced;
mod reports;
mod serve;
mod shared;
mod timer;
mod tunnel;
mod tunnels;

pub(crate) use serve::{UpstreamParts, UpstreamPort};
pub(crate) use shared::{Admission, UpstreamOptions};
pub(crate) use tunnels::Tunnels;
