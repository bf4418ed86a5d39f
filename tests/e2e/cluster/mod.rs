//! Several nodes: membership, routing, health and the node's lifecycle.

mod affinity;
mod health;
mod local_users;
mod membership;
mod partition;
mod rebalance;
mod regions;
mod reload;
mod restart;
mod rotation;
mod security;
mod shutdown;
mod slow_services;
mod startup;
mod store;
mod suspicion;
mod versions;
