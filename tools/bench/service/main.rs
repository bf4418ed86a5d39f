//! The service of `tools/bench/agents.py`: one axum router, on a local port or through an agent in this process.

use anyhow::bail;
use axum::Router;
use axum::routing::get;
use axum::serve::ListenerExt as _;
use piko_agent::Agent;
use tokio::net::TcpListener;

// The allocator of `piko agent`, so that the two variants differ only in the path of a request.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let router: Router = Router::new().route("/", get(|| async { "ok" }));
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.as_slice() {
        [mode, addr] if mode == "port" => {
            let listener = TcpListener::bind(addr.as_str()).await?.tap_io(|stream| {
                // This fails only if the connection is already closed.
                let _ = stream.set_nodelay(true);
            });
            axum::serve(listener, router).await?;
        }
        [mode, url, endpoint] if mode == "serve" => {
            let agent = Agent::builder().url(url.as_str()).start()?;
            agent.serve(endpoint.as_str(), router).await?;
            agent.closed().await?;
        }
        _ => bail!("usage: bench-service port ADDR | bench-service serve UPSTREAM_URL ENDPOINT"),
    }
    Ok(())
}
