//! An embedded agent. The program runs an HTTP server on a local port and exposes it as an endpoint.
//!
//! With a node on this machine, run `cargo run -p piko-agent --example embed -- http://localhost:8001 my-endpoint`,
//! then `curl http://localhost:8000 -H "x-piko-endpoint: my-endpoint"`. Stop it with Ctrl-C.

use std::convert::Infallible;
use std::error::Error;

use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, Event};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let node = args.next().unwrap_or_else(|| "http://localhost:8001".to_owned());
    let endpoint = args.next().unwrap_or_else(|| "my-endpoint".to_owned());

    // Bind to loopback, so that remote clients can only come through the tunnel.
    let service = TcpListener::bind(("127.0.0.1", 0)).await?;
    let mut config = AgentConfig::default();
    config.connect.url = node;
    config.endpoints = vec![format!("{endpoint}/{}", service.local_addr()?)];
    // Validates the configuration; errors name the invalid key. Does not connect yet.
    let agent = Agent::new(config)?;

    let serving = tokio::spawn(serve(service));
    let shutdown = CancellationToken::new();
    let ctrl_c = tokio::spawn({
        let shutdown = shutdown.clone();
        async move {
            // If the signal handler cannot be installed, the program runs until it is killed.
            if tokio::signal::ctrl_c().await.is_ok() {
                shutdown.cancel();
            }
        }
    });
    // Returns after a graceful shutdown, once requests in flight have completed.
    let ended = agent.run(shutdown, |event| report(&event)).await;
    ctrl_c.abort();
    serving.abort();
    Ok(ended?)
}

#[allow(clippy::print_stdout, reason = "examples print to stdout")]
fn report(event: &Event) {
    println!("{event:?}");
}

async fn serve(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let handler = service_fn(|_| async {
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(b"from within the program\n"))))
        });
        let connection =
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), handler);
        tokio::spawn(connection);
    }
}
