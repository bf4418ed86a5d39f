//! TCP and UDP forwarding to endpoints: [`Forwarder`] for `piko forward`, and [`Dialer`] for programs.

mod dialer;
mod udp;

use std::io;
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use piko_net::limiter::ConnState;
use piko_net::socket::{SILENCE, set_keepalive};
use piko_net::{AcceptedConnection, Counts, LimiterConfig, Placement, Port as NetPort, Rejections};
use piko_service::io::abort::AbortOnDrop;
use piko_service::io::copy::copy_bidirectional;
use piko_wire::EndpointId;
use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::config::ForwardConfig;
use crate::error::AgentError;
pub use dialer::Dialer;

/// Concurrent connections per port; further ones are closed. Bounds the resources that a runaway local program can
/// consume here and on the node.
const LIMITS: LimiterConfig = LimiterConfig { max: 10_000, address_share: 1.0, reserve: 0 };
/// Time to wait for aborted connections to close.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Bound local ports, which forward once [`Forwarder::run`] is called.
pub struct Forwarder {
    dialer: Arc<Dialer>,
    ports: Vec<BoundPort>,
    udp_ports: Vec<BoundUdpPort>,
}

struct BoundUdpPort {
    endpoint: EndpointId,
    socket: UdpSocket,
    /// The same port on `::1`, for a port on `localhost`.
    ipv6: Option<UdpSocket>,
}

struct BoundPort {
    endpoint: EndpointId,
    listener: TcpListener,
    /// The same port on `::1`, for a port on `localhost`.
    ipv6: Option<TcpListener>,
}

impl Forwarder {
    /// Binds every port, or none. Must be called inside a runtime.
    ///
    /// # Errors
    /// If the configuration is invalid, or a port cannot be bound.
    pub async fn bind(config: &ForwardConfig) -> Result<Forwarder, AgentError> {
        let wanted = config.resolve().map_err(AgentError::Config)?;
        if wanted.is_empty() {
            return Err(AgentError::NoPorts);
        }
        let dialer = Arc::new(Dialer::new(&config.connect())?.keep_alive());
        let (mut ports, mut udp_ports) = (Vec::new(), Vec::new());
        for (i, port) in wanted.into_iter().enumerate() {
            let (key, addr) = (format!("ports[{i}].addr"), port.addr.to_string());
            let failed = move |source| AgentError::Bind { key, addr, source };
            if port.udp {
                let socket = bind_udp(port.addr.socket()).await.map_err(failed)?;
                udp_ports.push(BoundUdpPort { endpoint: port.endpoint, socket, ipv6: None });
            } else {
                let listener = listen(port.addr.socket()).await.map_err(failed)?;
                ports.push(BoundPort { endpoint: port.endpoint, listener, ipv6: None });
            }
        }
        // Last, so that a port that is configured on `[::1]` takes precedence.
        let (udp_configs, tcp_configs): (Vec<_>, Vec<_>) = config.ports.iter().partition(|port| port.udp);
        for (port, config) in ports.iter_mut().zip(tcp_configs) {
            if config.is_localhost() {
                port.ipv6 = listen_on_ipv6_loopback(&port.listener).await;
            }
        }
        for (port, config) in udp_ports.iter_mut().zip(udp_configs) {
            if let (true, Ok(ipv4)) = (config.is_localhost(), port.socket.local_addr()) {
                port.ipv6 = bind_udp(SocketAddr::from((Ipv6Addr::LOCALHOST, ipv4.port()))).await.ok();
            }
        }
        Ok(Forwarder { dialer, ports, udp_ports })
    }

    /// The bound address and endpoint of each port, TCP before UDP. A port on `localhost` is listed once, as 127.0.0.1.
    pub fn ports(&self) -> Vec<(SocketAddr, EndpointId)> {
        let tcp = |port: &BoundPort| Some((port.listener.local_addr().ok()?, port.endpoint.clone()));
        let udp = |port: &BoundUdpPort| Some((port.socket.local_addr().ok()?, port.endpoint.clone()));
        self.ports.iter().filter_map(tcp).chain(self.udp_ports.iter().filter_map(udp)).collect()
    }

    /// Forwards until `stop` is canceled, then aborts open connections, since raw TCP has no request boundary to drain
    /// to.
    pub async fn run(self, stop: CancellationToken) {
        let mut ports = JoinSet::new();
        for port in self.ports {
            ports.spawn(accept(port, self.dialer.clone(), stop.clone()));
        }
        for port in self.udp_ports {
            for socket in std::iter::once(port.socket).chain(port.ipv6) {
                ports.spawn(udp::serve(socket, port.endpoint.clone(), self.dialer.clone(), stop.clone()));
            }
        }
        while ports.join_next().await.is_some() {}
    }
}

async fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let listener = tokio::net::TcpListener::bind(addr).await?;
    set_keepalive(&listener, SILENCE)?;
    listener.into_std()
}

async fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(addr).await?;
    piko_net::udp::prepare(&socket)?;
    Ok(socket)
}

/// Listens on `::1` at the port of `ipv4`, since clients resolve `localhost` to either. As with `ssh -L`, one is enough.
async fn listen_on_ipv6_loopback(ipv4: &TcpListener) -> Option<TcpListener> {
    let addr = SocketAddr::from((Ipv6Addr::LOCALHOST, ipv4.local_addr().ok()?.port()));
    let report = |error: &io::Error| match error.kind() {
        io::ErrorKind::AddrInUse => {
            warn!(port.addr = %addr, "address in use: clients of localhost may reach another listener; use 127.0.0.1");
        }
        _ => debug!(port.addr = %addr, %error, "no IPv6 loopback"),
    };
    listen(addr).await.inspect_err(report).ok()
}

async fn accept(port: BoundPort, dialer: Arc<Dialer>, stop: CancellationToken) {
    let open = NetPort::new(LIMITS, Arc::new(Counts::new("forward")), Rejections::default());
    let (endpoint, cancel) = (port.endpoint.clone(), stop.clone());
    let serve = move |accepted| {
        let (dialer, endpoint, cancel) = (dialer.clone(), endpoint.clone(), cancel.clone());
        async move {
            cancel.run_until_cancelled(forward(accepted, &endpoint, &dialer)).await;
        }
    };
    let mut listeners = std::iter::once(port.listener).chain(port.ipv6);
    let started = listeners
        .try_for_each(|listener| open.accept(listener, &Handle::current(), Placement::here, serve.clone()));
    match started {
        Ok(()) => stop.cancelled().await,
        Err(e) => warn!(endpoint = %port.endpoint, error = %e, "cannot accept connections"),
    }
    open.drain(Instant::now() + STOP_TIMEOUT).await;
    info!(endpoint = %port.endpoint, "port closed");
}

async fn forward(accepted: AcceptedConnection, endpoint: &EndpointId, dialer: &Dialer) {
    let AcceptedConnection { stream, from, permit } = accepted;
    let near = AbortOnDrop::new(Box::new(stream));
    // A TCP connection may be silent for days, so it must never be evicted as idle.
    permit.set(ConnState::Busy);
    debug!(endpoint = %endpoint, client.addr = %from, "connection opened");
    match dialer.dial(endpoint).await {
        Ok(far) => {
            let ended = copy_bidirectional(near, far, std::future::pending(), false).await;
            debug!(endpoint = %endpoint, ?ended, "connection ended");
        }
        Err(e) => warn!(endpoint = %endpoint, error = %e, "connection refused"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use piko_units::HumanDuration;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::config::{ConnectConfig, PortConfig};
    use crate::error::DialError;

    /// Needed to pass a plugin that requires an API key.
    #[tokio::test]
    async fn configured_headers_are_sent() {
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", node.local_addr().unwrap());
        let headers = serde_json::from_str(r#"["x-api-key: hunter2"]"#).unwrap();
        let dialer = Dialer::new(&ConnectConfig { url, headers, ..ConnectConfig::default() }).unwrap();
        let received = async {
            let mut lines = BufReader::new(node.accept().await.unwrap().0).lines();
            while lines.next_line().await.unwrap().unwrap() != "x-api-key: hunter2" {}
        };
        let endpoint = "db".parse().unwrap();
        tokio::select! {
            () = received => {}
            _ = dialer.dial(&endpoint) => panic!("the node has not responded"),
        }
    }

    /// A node may wait for an agent to reconnect (`proxy.endpoint_grace`) for longer than the 10 s tunnel timeout.
    #[tokio::test(start_paused = true)]
    async fn dial_waits_for_the_configured_timeout() {
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", node.local_addr().unwrap());
        let connect = ConnectConfig { url, timeout: HumanDuration::secs(25), ..ConnectConfig::default() };
        let dialed = Dialer::new(&connect).unwrap().dial(&"db".parse().unwrap()).await;
        let timed_out = AgentError::from(DialError::Late("db".into(), Duration::from_secs(25)));
        assert_eq!(dialed.err().unwrap().to_string(), timed_out.to_string());
    }

    /// Accepts a connection, and responds to its request head, which it returns.
    async fn respond(node: &tokio::net::TcpListener, response: &str) -> String {
        let (mut stream, mut head) = (BufReader::new(node.accept().await.unwrap().0), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        head
    }

    #[tokio::test]
    async fn websocket_is_preferred_where_it_can_half_close() {
        const SWITCH: &str = "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: x\r\n";
        let (agreed, plain) =
            (format!("{SWITCH}sec-websocket-protocol: piko-tcp.v1\r\n\r\n"), format!("{SWITCH}\r\n"));
        let refused = "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", node.local_addr().unwrap());
        let dialer = Dialer::new(&ConnectConfig { url, ..ConnectConfig::default() }).unwrap().keep_alive();
        let endpoint = "db".parse().unwrap();
        for exchanges in [
            &[("websocket", agreed.as_str())][..],
            &[("websocket", &plain), ("piko-tcp", &plain)],
            &[("websocket", refused), ("piko-tcp", &plain)],
        ] {
            let serve = async {
                for (upgrade, response) in exchanges {
                    let head = respond(&node, response).await;
                    assert!(head.contains(&format!("\nupgrade: {upgrade}\r")), "{head}");
                }
            };
            within("the handshakes", async { tokio::join!(dialer.dial(&endpoint), serve) }).await.0.unwrap();
        }
    }

    #[tokio::test]
    async fn a_user_agent_is_sent_unless_one_is_configured() {
        let default = concat!("piko/", env!("CARGO_PKG_VERSION"));
        for (headers, expected) in [("[]", default), (r#"["User-Agent: mine"]"#, "mine")] {
            for through_proxy in [false, true] {
                let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                let url = format!("http://{}", node.local_addr().unwrap());
                let proxy_url = if through_proxy { url.clone() } else { String::new() }.into();
                let headers = serde_json::from_str(headers).unwrap();
                let dialer =
                    Dialer::new(&ConnectConfig { url, headers, proxy_url, ..ConnectConfig::default() });
                let (dialer, endpoint) = (dialer.unwrap(), "db".parse().unwrap());
                let (_, head) =
                    tokio::join!(dialer.dial(&endpoint), respond(&node, "HTTP/1.1 503 No\r\n\r\n"));
                assert_eq!(head.starts_with("CONNECT"), through_proxy);
                let head = head.to_lowercase();
                let sent: Vec<_> =
                    head.lines().filter_map(|line| line.strip_prefix("user-agent: ")).collect();
                assert_eq!(sent, [expected]);
            }
        }
    }

    #[tokio::test]
    async fn localhost_is_both_loopback_addresses() {
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        for (addr, both) in [("0", true), ("localhost:0", true), ("127.0.0.1:0", false)] {
            let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let ports = vec![PortConfig { addr: addr.into(), endpoint_id: "db".into(), udp: false }];
            let mut config = ForwardConfig { ports, ..ForwardConfig::default() };
            config.connect.url = format!("http://{}", node.local_addr().unwrap());
            let forwarder = Forwarder::bind(&config).await.unwrap();
            assert_eq!(forwarder.ports[0].ipv6.is_some(), both && has_ipv6, "{addr}");
            let [(ipv4, _)] = forwarder.ports()[..] else { panic!("one port is configured") };
            let ipv6 = (both && has_ipv6).then(|| SocketAddr::from((Ipv6Addr::LOCALHOST, ipv4.port())));
            let _running = AbortOnDropHandle::new(tokio::spawn(forwarder.run(CancellationToken::new())));
            for addr in std::iter::once(ipv4).chain(ipv6) {
                let _client = tokio::net::TcpStream::connect(addr).await.unwrap();
                within("it is forwarded", respond(&node, "HTTP/1.1 503 No\r\n\r\n")).await;
            }
        }
    }
}
