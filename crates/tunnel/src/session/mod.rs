//! The two ends of a tunnel: the node is the HTTP/2 client, the agent the server.

pub mod agent;
pub mod bulk_lanes;
mod carrier;
mod maintenance;
pub mod node;
