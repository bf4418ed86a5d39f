//! The demo's load balancer: round robin over ready nodes.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use pingora::{Error, ErrorType, Result};
use pingora_load_balancing::discovery::Static;
use pingora_load_balancing::health_check::HealthCheck;
use pingora_load_balancing::selection::RoundRobin;
use pingora_load_balancing::{Backend, Backends, LoadBalancer};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::commands::support::process;

/// Interval and timeout of readiness checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Connection attempts before the client's connection is closed.
const MAX_ATTEMPTS: usize = 3;

/// A node's proxy, upstream and admin addresses, and the address for readiness checks.
pub(super) struct Member {
    pub(super) ports: [SocketAddr; 3],
    pub(super) admin: SocketAddr,
}

/// A TCP load balancer for the proxy, upstream and admin ports.
pub(super) struct Balancer(JoinSet<()>);

impl Balancer {
    /// Serves on three bound listeners: proxy, upstream, admin.
    pub(super) async fn start(
        listeners: [std::net::TcpListener; 3],
        members: &[Member],
    ) -> anyhow::Result<Balancer> {
        let mut tasks = JoinSet::new();
        for (n, listener) in listeners.into_iter().enumerate() {
            let nodes = build_pool(members, n).await?;
            listener.set_nonblocking(true)?;
            tasks.spawn(check(nodes.clone()));
            tasks.spawn(serve(TcpListener::from_std(listener)?, nodes));
        }
        Ok(Balancer(tasks))
    }

    pub(super) async fn stop(mut self) {
        self.0.shutdown().await;
    }
}

/// Runs readiness checks until dropped.
async fn check(nodes: Arc<LoadBalancer<RoundRobin>>) {
    loop {
        nodes.backends().run_health_check(true).await;
        sleep(CHECK_INTERVAL).await;
    }
}

/// Accepts and forwards connections until dropped.
async fn serve(listener: TcpListener, nodes: Arc<LoadBalancer<RoundRobin>>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            client = process::accept(|| listener.accept()) => {
                connections.spawn(forward(client, nodes.clone()));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Forwards one connection to a node at the TCP level. Pingora's HTTP proxy is unsuitable: it occasionally closes an
/// upgraded connection if the 101 arrives before it has seen that the request has no body.
async fn forward(mut client: TcpStream, nodes: Arc<LoadBalancer<RoundRobin>>) {
    for _ in 0..MAX_ATTEMPTS {
        let node = nodes.select(b"", 16).and_then(|node| node.addr.as_inet().copied());
        let Some(addr) = node else { return };
        if let Ok(mut node) = TcpStream::connect(addr).await {
            let _ = (client.set_nodelay(true), node.set_nodelay(true));
            // The other side sees an error as a closed connection.
            let _ = copy_bidirectional(&mut client, &mut node).await;
            return;
        }
    }
}

/// Builds a load balancer over each node's `n`th port. Backends carry their admin address for the readiness check.
async fn build_pool(members: &[Member], n: usize) -> anyhow::Result<Arc<LoadBalancer<RoundRobin>>> {
    let backends = members.iter().map(|member| {
        let mut backend = Backend::new(&member.ports[n].to_string())?;
        backend.ext.insert(member.admin);
        Ok(backend)
    });
    let backends = backends.collect::<Result<_>>().context("load balancer")?;
    let mut nodes = LoadBalancer::from_backends(Backends::new(Static::new(backends)));
    nodes.set_health_check(Box::new(Ready));
    nodes.update().await.context("load balancer")?;
    Ok(Arc::new(nodes))
}

/// A health check against the admin port's `/ready`.
struct Ready;

#[async_trait]
impl HealthCheck for Ready {
    async fn check(&self, target: &Backend) -> Result<()> {
        let admin = target.ext.get::<SocketAddr>().copied();
        let admin = admin.ok_or_else(|| Error::new_str("a backend without an admin port"))?;
        match timeout(CHECK_INTERVAL, is_ready(admin)).await {
            Ok(true) => Ok(()),
            _ => Err(Error::explain(ErrorType::CustomCode("not ready", 503), target.addr.to_string())),
        }
    }

    fn health_threshold(&self, _: bool) -> usize {
        1
    }
}

/// Whether the admin port at `addr` reports ready.
async fn is_ready(addr: SocketAddr) -> bool {
    let exchange = async {
        let stream = TcpStream::connect(addr).await.ok()?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        let request = Request::get("/ready").header(header::HOST, addr.to_string());
        let request = request.body(Empty::<Bytes>::new()).ok()?;
        let mut response = pin!(sender.send_request(request));
        tokio::select! {
            response = &mut response => response.ok(),
            // The response may have arrived just before the connection closed.
            _ = connection => response.await.ok(),
        }
    };
    exchange.await.is_some_and(|response| response.status().is_success())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn forwards_both_directions_and_skips_dead_node() {
        let any = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gone = any().local_addr().unwrap();
        let members = [(gone, gone), (node.local_addr().unwrap(), admin.local_addr().unwrap())];
        let members = members.map(|(addr, admin)| Member { ports: [addr; 3], admin });
        let _node = tokio::spawn(async move {
            loop {
                tokio::select! {
                    Ok((mut stream, _)) = node.accept() => {
                        let (mut read, mut write) = stream.split();
                        let _ = tokio::io::copy(&mut read, &mut write).await;
                    }
                    Ok((mut stream, _)) = admin.accept() => {
                        let _ = stream.read(&mut [0; 1024]).await;
                        let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
                        stream.write_all(response).await.unwrap();
                    }
                }
            }
        });
        let listeners = [any(), any(), any()];
        let port = listeners[1].local_addr().unwrap();
        let balancer = Balancer::start(listeners, &members).await.unwrap();
        for _ in 0..4 {
            let mut client = TcpStream::connect(port).await.unwrap();
            client.write_all(b"there and back").await.unwrap();
            client.shutdown().await.unwrap();
            let mut read = String::new();
            client.read_to_string(&mut read).await.unwrap();
            assert_eq!(read, "there and back");
        }
        balancer.stop().await;
    }
}
