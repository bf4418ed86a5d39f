//! End-to-end tests: the real program, real processes, real sockets.
//!
//! One module per subject.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod access;
mod access_client_cert;
mod access_forward_auth;
mod acme;
mod acme_front;
mod acme_orders;
mod acme_renewal;
mod admin;
mod admin_auth;
mod admin_commands;
mod admission;
mod admission_property;
mod affinity;
mod agent_cli;
mod anonymous_forward;
mod auth;
mod bodies;
mod cluster;
mod cluster_security;
mod codes;
mod commands;
mod compress;
mod config;
mod config_input;
mod connection_limits;
mod custom_domains;
mod dependency_pitfalls;
mod doctor;
mod edge;
mod egress_proxy;
mod endpoint_names;
mod endpoint_view;
mod errors;
mod events;
mod explain;
mod forwarding;
mod full_sockets;
mod go_access;
mod go_tunnels;
mod grpc;
mod grpc_interop;
mod h2_conformance;
mod health;
mod hostile_agent;
mod hostile_h2;
mod http1;
mod in_process;
mod init_package;
mod inspect;
mod lanes;
mod library;
mod library_services;
mod listener_policies;
mod load;
mod load_balancers;
mod login;
mod login_github;
mod login_provider;
mod login_providers;
mod logs;
mod malformed_input;
mod metrics;
mod migrate;
mod migrate_defaults;
mod migrate_go;
mod migrate_policies;
mod openapi;
mod openssl;
mod oracle;
mod outbound;
mod overload;
mod partition;
mod plugin_builtins;
mod plugin_contract;
mod plugin_dev;
mod plugin_faults;
mod plugin_limits;
mod plugin_registry;
mod plugin_setup;
mod plugin_tools;
mod plugins;
mod policy_cluster;
mod policy_edges;
mod policy_limits;
mod policy_tools;
mod probe;
mod proxy;
mod public_ports;
mod rebalance;
mod reload;
mod revocation;
mod routes;
mod service_connect;
mod services;
mod shutdown;
mod small_chunks;
mod sni;
mod stalls;
mod store;
mod stream_close;
mod suspicion;
mod tcp;
mod tenants;
mod tls;
mod tokens;
mod top;
mod traces;
mod truncation;
mod tunnel_replacement;
mod tunnels;
mod udp;
mod upgrades;
mod versions;
mod walkthrough;
mod websockets;

use std::path::Path;

/// The program under test.
fn piko() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_piko"))
}
