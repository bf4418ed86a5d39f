//! The upstream port: agents ask for a tunnel here, register their listeners, and are kept until they go.

mod away;
mod changes;
mod lanes;
mod rebalance;
pub(crate) mod replaced;
mod reports;
mod serve;
mod shared;
mod timer;
mod tunnel;

pub(crate) use away::Tunnels;
pub(crate) use serve::{UpstreamParts, UpstreamPort};
pub(crate) use shared::{Admission, UpstreamOptions};
