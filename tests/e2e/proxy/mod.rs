//! HTTP from a client to a service.

mod applications;
mod bodies;
mod custom_domains;
mod edge;
mod endpoint_names;
mod forwarding;
mod grpc;
mod grpc_interop;
mod h2_conformance;
mod http1;
mod load_balancers;
mod oracle;
mod requests;
mod small_chunks;
mod truncation;
mod upgrades;
mod websockets;
