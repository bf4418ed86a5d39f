//! `axum::serve` on an endpoint instead of a TCP port.
//!
//! With a node on this machine, run `cargo run -p piko-agent --features axum --example axum_listener`, then
//! `curl http://localhost:8000 -H "x-piko-endpoint: site"`. Stop it with Ctrl-C.

use axum::Router;
use axum::extract::ConnectInfo;
use axum::routing::get;
use piko_agent::{Agent, BoxError, ClientAddr};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:8001".into());
    let agent = Agent::builder().url(url).connect().await?;

    let listener = agent.listen("site").await?;
    let app = Router::new().route("/", get(hello));
    axum::serve(listener, app.into_make_service_with_connect_info::<ClientAddr>())
        .with_graceful_shutdown(async move {
            // If the signal handler cannot be installed, the program stops at once.
            let _ = tokio::signal::ctrl_c().await;
            agent.shutdown().await;
        })
        .await?;
    Ok(())
}

async fn hello(ConnectInfo(client): ConnectInfo<ClientAddr>) -> String {
    format!("hello, {}\n", client.ip())
}
