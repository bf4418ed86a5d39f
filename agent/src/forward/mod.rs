//! Forwarding to endpoints: [`Forwarder`] for `piko forward`, and [`Dialer`] for programs.
//!
//! Start with [`Forwarder::bind`], which binds the local sockets (`listen.rs`, `unix.rs`) after `loops.rs` has ruled
//! out that the forwarder dials itself. Each TCP connection, UDP flow (`udp.rs`) or proxy request (`proxy/`) then
//! reaches the cluster through `dialer.rs`.

mod dialer;
mod listen;
mod loops;
pub(crate) mod proxy;
mod udp;
#[cfg(unix)]
mod unix;

use std::net::SocketAddr;
use std::sync::Arc;

use piko_service::io::abort::AbortOnDrop;
use piko_service::io::copy::{HalfClose, copy_bidirectional};
use piko_wire::{DestinationAddr, EndpointId, EndpointKey};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::config::{ForwardConfig, LocalAddr, ProxyAddr};
use crate::dial::cluster::Credentials;
use crate::error::AgentError;
pub use dialer::Dialer;
use listen::{LocalListener, bind_udp_on_ipv6_loopback};
use proxy::Proxy;

/// A set of bound local ports, which forward once [`Forwarder::run`] is called.
pub struct Forwarder {
    dialer: Arc<Dialer>,
    ports: Vec<(LocalListener, Arc<Remote>)>,
    proxies: Vec<(LocalListener, Arc<Proxy>)>,
    udp_ports: Vec<BoundUdpPort>,
}

/// Where the connections of a TCP port go.
struct Remote {
    endpoint: EndpointKey,
    destination: Option<DestinationAddr>,
}

struct BoundUdpPort {
    endpoint: EndpointKey,
    socket: UdpSocket,
    is_localhost: bool,
    /// The same port on `::1`, for a port on `localhost`.
    ipv6: Option<UdpSocket>,
}

impl Forwarder {
    /// Binds every port, or none. It must be called inside a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or a port cannot be bound.
    pub async fn bind(config: &ForwardConfig) -> Result<Forwarder, AgentError> {
        let wanted = config.resolve().map_err(AgentError::Config)?;
        if wanted.is_empty() && config.proxies.is_empty() {
            return Err(AgentError::NoPorts);
        }
        let mut dialer = Dialer::new(&config.connect())?.keep_alive();
        loops::prevent(&mut dialer.cluster, config).await.map_err(AgentError::Config)?;
        let dialer = Arc::new(dialer);

        let mut ports = Vec::new();
        let mut proxies = Vec::new();
        let mut udp_ports = Vec::new();
        for (i, (port, text)) in wanted.into_iter().zip(&config.ports).enumerate() {
            let key = format!("ports[{i}].addr");
            let addr = port.addr.to_string();
            let endpoint = text.endpoint(i).map_err(AgentError::Config)?;
            let local = LocalAddr::parse(&key, &text.addr).map_err(AgentError::Config)?;
            let failed = move |source| AgentError::Bind { key, addr, source };
            if port.udp {
                let socket = piko_net::udp::bind(local.addr.socket()).map_err(failed)?;
                udp_ports.push(BoundUdpPort {
                    endpoint,
                    socket,
                    is_localhost: local.is_localhost,
                    ipv6: None,
                });
            } else {
                let destination = config.destination(i).map_err(AgentError::Config)?;
                let listener = LocalListener::bind(&ProxyAddr::Tcp(local)).await.map_err(failed)?;
                ports.push((listener, Arc::new(Remote { endpoint, destination })));
            }
        }

        for (i, proxy) in config.proxies.iter().enumerate() {
            let (addr, endpoint) = proxy.resolve(i).map_err(AgentError::Config)?;
            let failed = |source| AgentError::Bind {
                key: format!("proxies[{i}].addr"),
                addr: proxy.addr.clone(),
                source,
            };
            let listener = LocalListener::bind(&addr).await.map_err(failed)?;
            proxies.push((listener, Arc::new(Proxy::new(dialer.clone(), endpoint, addr.is_local()))));
        }

        // The IPv6 loopback is bound last, so that a port that is configured on `[::1]` takes precedence.
        for (listener, _) in &mut ports {
            listener.add_ipv6_loopback().await;
        }
        for (listener, _) in &mut proxies {
            listener.add_ipv6_loopback().await;
        }
        for port in udp_ports.iter_mut().filter(|port| port.is_localhost) {
            port.ipv6 = bind_udp_on_ipv6_loopback(&port.socket);
        }
        Ok(Forwarder { dialer, ports, proxies, udp_ports })
    }

    /// Returns the bound address and endpoint of each port, TCP before UDP. A port on `localhost` is listed once, as
    /// 127.0.0.1.
    pub fn ports(&self) -> Vec<(SocketAddr, EndpointId)> {
        let tcp = self
            .ports
            .iter()
            .filter_map(|(listener, remote)| Some((listener.addr()?, remote.endpoint.endpoint.clone())));
        let udp =
            |port: &BoundUdpPort| Some((port.socket.local_addr().ok()?, port.endpoint.endpoint.clone()));
        tcp.chain(self.udp_ports.iter().filter_map(udp)).collect()
    }

    /// Returns the bound address of each proxy, in the order of the configuration: `127.0.0.1:1080` or
    /// `unix:/run/piko.sock`.
    pub fn proxies(&self) -> Vec<String> {
        self.proxies.iter().map(|(listener, _)| listener.to_string()).collect()
    }

    /// Forwards until `stop` is canceled, then aborts open connections, since raw TCP has no request boundary to drain
    /// to.
    pub async fn run(self, stop: CancellationToken) {
        let mut ports = JoinSet::new();
        for (listener, remote) in self.ports {
            let dialer = self.dialer.clone();
            let stop = stop.clone();
            let endpoint = remote.endpoint.clone();
            ports.spawn(async move {
                listener.serve(stop, move |near| forward(near, remote.clone(), dialer.clone())).await;
                info!(%endpoint, "port closed");
            });
        }
        for (listener, proxy) in self.proxies {
            ports.spawn(listener.serve(stop.clone(), move |near| proxy.clone().serve(near)));
        }
        for port in self.udp_ports {
            for socket in std::iter::once(port.socket).chain(port.ipv6) {
                ports.spawn(udp::serve(socket, port.endpoint.clone(), self.dialer.clone(), stop.clone()));
            }
        }
        while ports.join_next().await.is_some() {}
    }
}

/// Connects a local TCP connection to its endpoint, and copies in both directions.
async fn forward(near: AbortOnDrop, remote: Arc<Remote>, dialer: Arc<Dialer>) {
    let Remote { endpoint, destination } = &*remote;
    let credentials = Credentials { tenant: endpoint.tenant.clone(), token: None };
    match dialer.dial_as(&endpoint.endpoint, destination.clone(), &credentials).await {
        Ok(far) => {
            let ended = copy_bidirectional(near, far, std::future::pending(), HalfClose::Unlimited).await;
            debug!(%endpoint, ?ended, "connection ended");
        }
        Err(e) => {
            let destination = destination.as_ref().map(tracing::field::display);
            warn!(%endpoint, destination, error = %e, "connection refused");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::net::{Ipv6Addr, TcpListener};
    use std::time::Duration;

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
        let mut stream = BufReader::new(node.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        head
    }

    #[tokio::test]
    async fn websocket_is_preferred_where_it_can_half_close() {
        const SWITCH: &str = "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: x\r\n";
        let agreed = format!("{SWITCH}sec-websocket-protocol: piko-tcp.v1\r\n\r\n");
        let plain = format!("{SWITCH}\r\n");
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
                let dialer = dialer.unwrap();
                let endpoint = "db".parse().unwrap();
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
            assert_eq!(
                matches!(forwarder.ports[0].0, LocalListener::Tcp { ipv6: Some(_), .. }),
                both && has_ipv6,
                "{addr}"
            );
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
