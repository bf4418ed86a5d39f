//! Idle timeout check for intermediaries between clients and nodes. A temporary agent and service respond to a request
//! on the public URL and pause mid-response, as event streams and WebSockets do.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, Event};
use piko_gateway::config::Config;
use piko_net::tls::ClientTlsConfig;
use piko_wire::headers;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::net;
use super::report::Report;

/// Registered for the duration of the check.
const ENDPOINT: &str = "piko-doctor-idle";
/// An event stream with one comment, sent in two parts. Node and agent timeouts do not apply to event streams.
const BEFORE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nContent-Length: 2\r\n\r\n:";
const AFTER: &[u8] = b"\n";

pub(super) async fn examine(report: &mut Report, config: &Config, url: &str, silent: Duration) {
    let name = "public idle";
    match answer(config, url, silent).await {
        Ok(Ok(())) => report.good(name, format!("a response that is idle for {silent:?} completes")),
        Ok(Err(e)) => report.problem(
            name,
            format!("a response that is idle for {silent:?} does not complete: {e}"),
            "raise the load balancer's idle timeout (NGINX: `proxy_read_timeout 1h;`); see docs/guides/load-balancer.md",
        ),
        Err(e) => report.skip(name, format!("cannot connect a test agent to this node: {e:#}")),
    }
}

/// The inner result is the outcome of the check. The outer one fails if the test agent cannot run.
async fn answer(config: &Config, url: &str, silent: Duration) -> anyhow::Result<Result<(), String>> {
    let service = TcpListener::bind(("127.0.0.1", 0)).await?;
    let scheme = if config.upstream.tls.cert.is_some() { "https" } else { "http" };
    let node = net::from_here(config.upstream.bind_addr.socket());
    let endpoints = vec![format!("{ENDPOINT}/{}", service.local_addr()?)];
    let mut agent = AgentConfig { endpoints, ..AgentConfig::default() };
    agent.connect.url = format!("{scheme}://{node}");
    agent.connect.tls.insecure_skip_verify = config.upstream.tls.cert.is_some();
    let _serving = AbortOnDropHandle::new(tokio::spawn(serve(service, silent)));
    let connected = Notify::new();
    let tell = |event| {
        if let Event::Connected { .. } = event {
            connected.notify_one();
        }
    };
    tokio::select! {
        ended = Agent::new(agent)?.run(CancellationToken::new(), tell) => {
            ended?;
            anyhow::bail!("the agent exited")
        }
        came = async { connected.notified().await; ask(url, silent).await } => Ok(came),
    }
}

async fn ask(url: &str, silent: Duration) -> Result<(), String> {
    let (began, within) = (Instant::now(), silent + net::WITHIN);
    let answer = loop {
        let request = Request::get(url).header(headers::ENDPOINT, ENDPOINT).body(Full::<Bytes>::default());
        let request = request.map_err(|e| e.to_string())?;
        let answer = net::ask(request, &ClientTlsConfig::default(), within).await?;
        match net::code(&answer) {
            // The load balancer picked a node that does not know the endpoint yet.
            Some(_) if began.elapsed() < net::WITHIN => sleep(Duration::from_millis(50)).await,
            Some(code) => return Err(code.to_owned()),
            None => break answer,
        }
    };
    let status = answer.status();
    let body = async { answer.into_body().collect().await.map(|body| body.to_bytes()) };
    match timeout(within, body).await {
        Ok(Ok(body)) if body.ends_with(AFTER) => Ok(()),
        Ok(Ok(_)) => Err(format!("an intermediary responded with {}", status.as_u16())),
        Ok(Err(e)) => Err(format!("truncated: {e}")),
        Err(_) => Err("timed out reading the body".to_owned()),
    }
}

async fn serve(listener: TcpListener, silent: Duration) {
    while let Ok((stream, _)) = listener.accept().await {
        // The client side reports connection errors.
        tokio::spawn(async move { pause(stream, silent).await });
    }
}

async fn pause(stream: TcpStream, silent: Duration) -> std::io::Result<()> {
    let (mut stream, mut line) = (BufReader::new(stream), String::new());
    // Read the whole request head: closing with unread data resets the connection and truncates the response.
    while stream.read_line(&mut line).await? > 2 {
        line.clear();
    }
    stream.write_all(BEFORE).await?;
    sleep(silent).await;
    stream.write_all(AFTER).await
}
