//! The two ends of a tunnel: the node is the HTTP/2 client, the agent the server.

pub mod agent;
mod maintenance;
pub mod node;
