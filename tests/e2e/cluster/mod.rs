//! Several nodes: membership, routing, health and the node's lifecycle.

mod affinity;
mod health;
mod membership;
mod partition;
mod rebalance;
mod reload;
mod restart;
mod security;
mod shutdown;
mod store;
mod suspicion;
mod versions;
