//! A TCP client of an endpoint. It sends one line and prints the response.
//!
//! With a node and the `tcp_echo` example on this machine, run `cargo run -p piko-agent --example dialer`.

#![allow(clippy::print_stdout, reason = "examples print to stdout")]

use piko_agent::config::ConnectConfig;
use piko_agent::{BoxError, Dialer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // Clients connect to the proxy port, and agents to the upstream port.
    let url = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:8000".into());
    let dialer = Dialer::new(&ConnectConfig { url, ..ConnectConfig::default() })?;

    let mut connection = dialer.dial(&"echo".parse()?).await?;
    connection.write_all(b"hello\n").await?;
    // Half-closes the connection: the service sees EOF, and can still respond.
    connection.shutdown().await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    print!("{response}");
    Ok(())
}
