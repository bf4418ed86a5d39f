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

pub(super) async fn check(report: &mut Report, config: &Config, url: &str, idle_time: Duration) {
    let name = "public idle";
    match probe(config, url, idle_time).await {
        Ok(Ok(())) => report.good(name, format!("a response that is idle for {idle_time:?} completes")),
        Ok(Err(e)) => report.problem(
            name,
            format!("a response that is idle for {idle_time:?} does not complete: {e}"),
            "raise the load balancer's idle timeout (NGINX: `proxy_read_timeout 1h;`); see docs/guides/load-balancer.md",
        ),
        Err(e) => report.skip(name, format!("cannot connect a test agent to this node: {e:#}")),
    }
}

/// The inner result is the outcome of the check. The outer one fails if the test agent cannot run.
async fn probe(config: &Config, url: &str, idle_time: Duration) -> anyhow::Result<Result<(), String>> {
    let service = TcpListener::bind(("127.0.0.1", 0)).await?;
    let scheme = if config.upstream.tls.cert.is_some() { "https" } else { "http" };
    let node = net::local_addr_of(config.upstream.bind_addr.socket());
    let endpoints = vec![format!("{ENDPOINT}/{}", service.local_addr()?)];
    let mut agent = AgentConfig { endpoints, ..AgentConfig::default() };
    agent.connect.url = format!("{scheme}://{node}");
    agent.connect.tls.insecure_skip_verify = config.upstream.tls.cert.is_some();
    let _serving = AbortOnDropHandle::new(tokio::spawn(serve(service, idle_time)));
    let connected = Notify::new();
    let on_event = |event| {
        if let Event::Connected { .. } = event {
            connected.notify_one();
        }
    };
    tokio::select! {
        ended = Agent::new(agent)?.run(CancellationToken::new(), on_event) => {
            ended?;
            anyhow::bail!("the agent exited")
        }
        result = async { connected.notified().await; fetch(url, idle_time).await } => Ok(result),
    }
}

async fn fetch(url: &str, idle_time: Duration) -> Result<(), String> {
    let start = Instant::now();
    let within = idle_time + net::TIMEOUT;
    let response = loop {
        let request = Request::get(url).header(headers::ENDPOINT, ENDPOINT).body(Full::<Bytes>::default());
        let request = request.map_err(|e| e.to_string())?;
        let response = net::send(request, &ClientTlsConfig::default(), within).await?;
        match net::code(&response) {
            // The load balancer picked a node that does not know the endpoint yet.
            Some(_) if start.elapsed() < net::TIMEOUT => sleep(Duration::from_millis(50)).await,
            Some(code) => return Err(code.to_owned()),
            None => break response,
        }
    };
    let status = response.status();
    let body = async { response.into_body().collect().await.map(|body| body.to_bytes()) };
    match timeout(within, body).await {
        Ok(Ok(body)) if body.ends_with(AFTER) => Ok(()),
        Ok(Ok(_)) => Err(format!("an intermediary responded with {}", status.as_u16())),
        Ok(Err(e)) => Err(format!("truncated: {e}")),
        Err(_) => Err("timed out reading the body".to_owned()),
    }
}

async fn serve(listener: TcpListener, idle_time: Duration) {
    while let Ok((stream, _)) = listener.accept().await {
        // The client side reports connection errors.
        tokio::spawn(async move { pause(stream, idle_time).await });
    }
}

async fn pause(stream: TcpStream, idle_time: Duration) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    // Read the whole request head: closing with unread data resets the connection and truncates the response.
    while stream.read_line(&mut line).await? > 2 {
        line.clear();
    }
    stream.write_all(BEFORE).await?;
    sleep(idle_time).await;
    stream.write_all(AFTER).await
}
