//! A TCP echo server on an endpoint.
//!
//! With a node on this machine, run `cargo run -p piko-agent --example tcp_echo`, then the `dialer` example. Stop it
//! with Ctrl-C.

#![allow(clippy::print_stdout, reason = "examples print to stdout")]

use piko_agent::{Agent, BoxError, Connection, ListenOptions};
use tokio::io::{self, AsyncWriteExt as _};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:8001".into());
    let agent = Agent::builder().url(url).connect().await?;

    let mut listener = agent.listen(ListenOptions::tcp("echo")).await?;
    tokio::spawn(async move {
        while let Some(connection) = listener.accept().await {
            println!("connection from {:?}", connection.peer_addr());
            tokio::spawn(echo(connection));
        }
    });

    tokio::signal::ctrl_c().await?;
    // Returns once open connections have closed, or after the grace period.
    agent.shutdown().await;
    Ok(())
}

async fn echo(connection: Connection) -> io::Result<()> {
    let (mut reader, mut writer) = io::split(connection);
    io::copy(&mut reader, &mut writer).await?;
    writer.shutdown().await
}
