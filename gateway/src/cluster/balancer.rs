//! The first join through a load balancer, such as a Kubernetes Service.
//!
//! A cached DNS response may list only nodes that are gone, or none. A balancer's address stays the same while nodes
//! come and go, but it hides them, and may lead back to this node. Many connections reveal who is behind it.

use futures_util::future::join_all;

/// Connections per attempt. If the balancer picks at random, they all miss the other of two nodes once in 16 million.
const SAMPLES: usize = 24;

/// What a balancer leads to.
pub(super) enum Backends {
    /// Every connection reached a node. If no other node is a member afterwards, there is none.
    Reached,
    /// Some connections failed, so there is a node that has not been joined. Holds one of the errors.
    Incomplete(String),
    /// No connection succeeded, which proves nothing: some networks cannot route a node back to itself.
    Unknown(String),
}

/// Joins every node behind a balancer. `join` makes one connection.
pub(super) async fn sample<F>(join: impl Fn() -> F) -> Backends
where
    F: Future<Output = Result<(), String>>,
{
    let results = join_all((0..SAMPLES).map(|_| join())).await;
    let has_reached = results.iter().any(Result::is_ok);
    match results.into_iter().find_map(Result::err) {
        None => Backends::Reached,
        Some(error) if has_reached => Backends::Incomplete(error),
        Some(error) => Backends::Unknown(error),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use tokio::io::copy_bidirectional;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use crate::cluster::tests::{options, start};
    use crate::cluster::{Cluster, ClusterError, Options};
    use crate::metrics::Metrics;

    const ANY: &str = "127.0.0.1:0";
    /// Nothing listens there.
    const GONE: &str = "127.0.0.1:1";
    /// In a list of backends, the joining node.
    const OWN: &str = "own";

    async fn round_robin(listener: TcpListener, backends: Vec<SocketAddr>) {
        let mut connections = JoinSet::new();
        for backend in backends.into_iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            connections.spawn(async move {
                if let Ok(mut server) = TcpStream::connect(backend).await {
                    let _ = copy_bidirectional(&mut client, &mut server).await;
                }
            });
        }
    }

    /// Makes one attempt to join. `listed` is what DNS returns: nothing stands for only the node's own address.
    async fn join(listed: &[&str], backends: &[&str]) -> Result<usize, ClusterError> {
        let listener = TcpListener::bind(ANY).await.unwrap();
        let listed = listed.iter().map(|addr| (*addr).to_owned()).collect();
        let options = Options {
            join_balancer: Some(listener.local_addr().unwrap().to_string()),
            join_timeout: Duration::ZERO,
            ..options(1, ANY.parse().unwrap(), listed)
        };
        let cluster = Cluster::start(options, Metrics::new(0).gossip.clone()).await.unwrap();
        let backends = backends.iter().map(|addr| addr.parse().unwrap_or(cluster.gossip_addr())).collect();
        tokio::select! {
            joined = cluster.join() => joined,
            () = round_robin(listener, backends) => unreachable!("there are backends"),
        }
    }

    #[tokio::test]
    async fn joins_although_the_listed_nodes_are_gone() {
        let other = start(2, ANY.parse().unwrap(), Vec::new()).await;
        let other_addr = other.gossip_addr().to_string();
        assert_eq!(join(&[GONE], &[OWN, OWN, GONE, other_addr.as_str()]).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn serves_alone_if_every_connection_leads_back() {
        assert_eq!(join(&[GONE], &[OWN]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn does_not_serve_alone_while_a_backend_is_unreachable() {
        assert!(join(&[GONE], &[OWN, GONE]).await.is_err());
        assert!(join(&[], &[OWN, GONE]).await.is_err(), "the balancer is more current than DNS");
    }

    #[tokio::test]
    async fn unreachable_balancer_is_ignored() {
        assert!(join(&[GONE], &[GONE]).await.is_err());
        assert_eq!(join(&[], &[GONE]).await.unwrap(), 0);
    }
}
