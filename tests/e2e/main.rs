//! End-to-end tests: the real program, real processes, real sockets.
//!
//! One module per subject.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod admin;
mod affinity;
mod auth;
mod balancers;
mod bodies;
mod borders_cluster;
mod broken;
mod cluster;
mod codes;
mod commands;
mod config;
mod config_input;
mod doctor;
mod doubt;
mod edge;
mod endings;
mod errors;
mod explain;
mod full_sockets;
mod grpc;
mod grpc_interop;
mod h2_conformance;
mod health;
mod hostile_agent;
mod hostile_h2;
mod http1;
mod inspect;
mod lanes;
mod load;
mod logs;
mod metrics;
mod migrate;
mod names;
mod openssl;
mod oracle;
mod orders;
mod outbound;
mod overload;
mod partition;
mod pieces;
mod plugin_faults;
mod plugins;
mod ports;
mod proxy;
mod pump;
mod reach;
mod rebalance;
mod reload;
mod replaced;
mod rude;
mod screen;
mod services;
mod shutdown;
mod stalls;
mod tcp;
mod tenants;
mod tls;
mod tokens;
mod top;
mod traces;
mod traps;
mod tunnels;
mod upgrades;
mod versions;
mod walkthrough;
mod way_out;
mod websockets;

use std::path::Path;

/// The program under test.
fn piko() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_piko"))
}
