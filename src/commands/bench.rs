//! The `piko bench` command: fixtures for `make bench`, such as an origin, a baseline proxy and idle tunnels.

use std::convert::Infallible;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use async_trait::async_trait;
use bytes::Bytes;
use clap::Subcommand;
use http_body_util::{BodyExt as _, Full, combinators::BoxBody};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, Event};
use pingora::server::configuration::ServerConf;
use pingora::services::Service as _;
use pingora::upstreams::peer::HttpPeer;
use pingora_proxy::{ProxyHttp, Session, http_proxy_service};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::commands::support::{process, secrets};

/// Fixtures for `make bench`.
#[derive(Subcommand)]
#[command(hide = true)]
pub(crate) enum Command {
    /// Run a minimal HTTP service.
    Origin {
        /// Address to listen on.
        #[arg(long, value_name = "bind")]
        bind: SocketAddr,
    },
    /// Open idle tunnels, each with one listener.
    Tunnels(TunnelsArgs),
    /// Measure the milliseconds from `listening` on one node to the first response through another: p50 and p99.
    Routable {
        /// URL of an upstream port.
        #[arg(long, value_name = "url")]
        url: String,
        /// Another node's proxy port.
        #[arg(long, value_name = "proxy")]
        proxy: SocketAddr,
        /// Address of the service.
        #[arg(long, value_name = "service")]
        service: SocketAddr,
    },
    /// Run a plain Pingora reverse proxy to one service.
    Plain {
        /// Address to listen on.
        #[arg(long, value_name = "bind")]
        bind: SocketAddr,
        /// Address of the service.
        #[arg(long, value_name = "service")]
        service: SocketAddr,
    },
}

#[derive(clap::Args)]
pub(crate) struct TunnelsArgs {
    /// URL of an upstream port.
    #[arg(long, value_name = "url")]
    url: String,
    #[arg(long, value_name = "tunnels", default_value = "1000")]
    tunnels: u32,
    /// Number of the first endpoint, so that several processes can share the load.
    #[arg(long, value_name = "number", default_value = "0")]
    first: u32,
    /// PEM file of root certificates for an https URL.
    #[arg(long, value_name = "FILE")]
    root_cas: Option<PathBuf>,
    /// File with a token that permits every endpoint.
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Origin { bind } => process::block_on(origin(bind))??,
        Command::Tunnels(args) => process::block_on(tunnels(args))??,
        Command::Routable { url, proxy, service } => process::block_on(routable(&url, proxy, service))??,
        Command::Plain { bind, service } => process::block_on(plain(bind, service))??,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs agents, each with its own endpoint, until the process is killed.
async fn tunnels(args: TunnelsArgs) -> anyhow::Result<()> {
    let token = args.token_file.as_deref().map(secrets::read).transpose()?.unwrap_or_default();
    let stop = CancellationToken::new();
    let mut agents = JoinSet::new();
    for n in args.first..args.first.saturating_add(args.tunnels) {
        let endpoints = vec![format!("idle-{n}/localhost:1")];
        let mut config = AgentConfig { endpoints, ..AgentConfig::default() };
        config.connect.url.clone_from(&args.url);
        config.connect.tls.root_cas.clone_from(&args.root_cas);
        config.connect.token = token.trim().to_owned().into();
        // The only node would refuse a second tunnel, and the agent would retry it every 30 seconds.
        config.connect.tunnels = 1;
        agents.spawn(Agent::new(config)?.run(stop.clone(), |_| {}));
    }
    while let Some(ended) = agents.join_next().await {
        ended??;
    }
    Ok(())
}

/// Measures how soon another node serves a new endpoint, over 100 runs.
async fn routable(url: &str, proxy: SocketAddr, service: SocketAddr) -> anyhow::Result<()> {
    let mut latencies = Vec::new();
    for n in 0..100 {
        let endpoint = format!("routable-{n}");
        let endpoints = vec![format!("{endpoint}/{service}")];
        let mut config = AgentConfig { endpoints, ..AgentConfig::default() };
        config.connect.url = url.to_owned();
        let stop = CancellationToken::new();
        let (connected, mut listening) = watch::channel(None);
        let on_event = move |event: Event| {
            if matches!(event, Event::Connected { .. }) {
                let _ = connected.send_replace(Some(Instant::now()));
            }
        };
        let agent = tokio::spawn(Agent::new(config)?.run(stop.clone(), on_event));
        let since = (*listening.wait_for(Option::is_some).await?).context("no agent")?;
        while !serves(proxy, &endpoint).await? {}
        latencies.push(since.elapsed().as_secs_f64() * 1e3);
        stop.cancel();
        agent.await??;
    }
    latencies.sort_by(f64::total_cmp);
    writeln!(
        std::io::stdout(),
        "{:.1} {:.1}",
        latencies[latencies.len() / 2],
        latencies[latencies.len() - 1]
    )?;
    Ok(())
}

/// Whether a request for the endpoint succeeds.
async fn serves(proxy: SocketAddr, endpoint: &str) -> anyhow::Result<bool> {
    let stream = TcpStream::connect(proxy).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::get("/").header("host", "x").header("x-piko-endpoint", endpoint);
    let request = request.body(Full::<Bytes>::default())?;
    tokio::select! {
        response = sender.send_request(request) => Ok(response?.status().is_success()),
        ended = connection => { ended?; Ok(false) }
    }
}

/// Serves a 13-byte greeting for `GET /` and N bytes for `GET /bytes/N`. For a request with a body, returns its length.
async fn origin(bind: SocketAddr) -> anyhow::Result<()> {
    let listener = TcpListener::bind(bind).await.with_context(|| format!("listen on {bind}"))?;
    loop {
        let stream = process::accept(|| listener.accept()).await;
        // Fails if the client has already disconnected.
        let _ = stream.set_nodelay(true);
        // Detached: the process runs until it is killed.
        tokio::spawn(
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service_fn(respond)),
        );
    }
}

async fn respond(request: Request<Incoming>) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let wanted = request.uri().path().strip_prefix("/bytes/").and_then(|n| n.parse::<u64>().ok());
    if let Some(bytes) = wanted {
        return Ok(Response::new(zeros(bytes)));
    }
    if hyper::body::Body::is_end_stream(request.body()) {
        return Ok(Response::new(Full::new(Bytes::from_static(b"Hello, World!")).boxed()));
    }
    let mut body = request.into_body();
    let mut read = 0;
    while let Some(Ok(frame)) = body.frame().await {
        read += frame.data_ref().map_or(0, Bytes::len);
    }
    Ok(Response::new(Full::new(Bytes::from(read.to_string())).boxed()))
}

/// A body of `bytes` zeros, in 64 KiB chunks.
fn zeros(bytes: u64) -> BoxBody<Bytes, Infallible> {
    struct Zeros(u64);
    impl hyper::body::Body for Zeros {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<Option<Result<hyper::body::Frame<Bytes>, Infallible>>> {
            static CHUNK: [u8; 64 << 10] = [0; 64 << 10];
            let n = self.0.min(CHUNK.len() as u64);
            self.0 -= n;
            let chunk = Bytes::from_static(&CHUNK[..n as usize]);
            std::task::Poll::Ready((n > 0).then(|| Ok(hyper::body::Frame::data(chunk))))
        }

        fn size_hint(&self) -> hyper::body::SizeHint {
            hyper::body::SizeHint::with_exact(self.0)
        }
    }
    Zeros(bytes).boxed()
}

struct Plain(SocketAddr);

#[async_trait]
impl ProxyHttp for Plain {
    type CTX = ();

    fn new_ctx(&self) {}

    async fn upstream_peer(&self, _: &mut Session, (): &mut ()) -> pingora::Result<Box<HttpPeer>> {
        Ok(Box::new(HttpPeer::new(self.0, false, String::new())))
    }
}

async fn plain(bind: SocketAddr, service: SocketAddr) -> anyhow::Result<()> {
    let conf = ServerConf { upstream_keepalive_pool_size: 512, ..ServerConf::default() };
    let mut proxy = http_proxy_service(&Arc::new(conf), Plain(service));
    proxy.add_tcp(&bind.to_string());
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    proxy.start_service(None, stopped, 1).await;
    Ok(())
}
