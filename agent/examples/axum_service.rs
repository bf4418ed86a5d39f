//! An axum router that gets its requests straight from the tunnel, with no local port.
//!
//! With a node on this machine, run `cargo run -p piko-agent --example axum_service`, then
//! `curl http://localhost:8000 -H "x-piko-endpoint: web"`. Stop it with Ctrl-C.

#![allow(clippy::print_stdout, reason = "examples print to stdout")]

use axum::routing::get;
use axum::{Extension, Router};
use piko_agent::{Agent, BoxError, ClientAddr};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:8001".into());
    let agent = Agent::builder().url(url).connect().await?;

    let web = agent.serve("web", Router::new().route("/", get(hello))).await?;
    println!("serving {}", web.url().as_deref().unwrap_or(web.endpoint()));

    tokio::signal::ctrl_c().await?;
    // Returns once requests in flight have finished.
    agent.shutdown().await;
    Ok(())
}

async fn hello(Extension(client): Extension<ClientAddr>) -> String {
    format!("hello, {}\n", client.ip())
}
