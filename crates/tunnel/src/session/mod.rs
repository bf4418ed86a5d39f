//! The two ends of a tunnel: the node is the HTTP/2 client, the agent the server.
//!
//! Start with `node.rs` and `agent.rs`. Both run the periodic work in `maintenance.rs`. `bulk_lanes/` decides which
//! transfers move to another connection, and `carrier.rs` moves them.

pub mod agent;
pub mod bulk_lanes;
mod carrier;
mod maintenance;
pub mod node;
