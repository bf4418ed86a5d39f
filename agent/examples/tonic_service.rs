//! A tonic gRPC service, here the standard health service, with no local port.
//!
//! With a node on this machine, run `cargo run -p piko-agent --example tonic_service`, then
//! `grpc_health_probe -addr localhost:8000 -rpc-header "x-piko-endpoint: grpc"`. Stop it with Ctrl-C.

use piko_agent::{Agent, BoxError};
use tonic::service::Routes;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:8001".into());
    let agent = Agent::builder().url(url).connect().await?;

    // Add your own generated servers with `add_service`.
    let (_reporter, health) = tonic_health::server::health_reporter();
    agent.serve("grpc", Routes::new(health).prepare()).await?;

    tokio::signal::ctrl_c().await?;
    agent.shutdown().await;
    Ok(())
}
