//! The peer port and peer links: to a node, another node is one more agent.
//!
//! A node keeps one link to every active node: the same h2 session as a tunnel, dialled to the
//! peer port, encrypted and authenticated by the cluster secret. A request that crosses it may not hop again.

mod attempt;
mod connect;
mod dial;
mod lanes;
mod pump;
pub(crate) mod query;
mod relay;
mod serve;
pub(crate) mod sync;
mod worker_balance;

pub(crate) use connect::Connector;
pub(crate) use dial::Dialer;
pub(crate) use serve::{PeerParts, PeerPort};
