//! Connections to the addresses that clients name, within a listener's `destinations`.
//!
//! A name is resolved once, and only the addresses that the list permits are dialed. A later DNS answer has no effect.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use piko_net::ProxyProtocol;
use piko_net::socket::SILENCE;
use piko_tunnel::io::BoxIo;
use piko_wire::{DestinationAddr, DestinationHost, DestinationList};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::connect::{self, ConnectTimer, Connector};
use super::error::{AgentFailure, classify_connect};
use crate::limits::{
    CONNECT_TIMEOUT, MAX_AWAITING_DNS, MAX_STALLED_PER_DESTINATION, MAX_STALLED_PER_LISTENER, STALL_THRESHOLD,
};

/// The destinations of one listener.
pub struct Destinations {
    list: Arc<DestinationList>,
    /// The agent's inspector, which a port range may include by accident. It shows and replays other listeners'
    /// requests.
    inspector: Option<SocketAddr>,
    /// The number of stalled attempts, by destination.
    stalled: Mutex<HashMap<DestinationAddr, usize>>,
    /// The permits for attempts that wait for a slow DNS lookup.
    awaiting_dns: Semaphore,
}

/// A guard that counts an attempt as stalled until it is dropped.
struct Stalled<'a>(&'a Destinations, &'a DestinationAddr);

impl Destinations {
    /// Creates the destinations that `list` allows. `inspector` is never dialed, whatever the list says.
    pub fn new(list: Arc<DestinationList>, inspector: Option<SocketAddr>) -> Destinations {
        Destinations {
            list,
            inspector,
            stalled: Mutex::default(),
            awaiting_dns: Semaphore::new(MAX_AWAITING_DNS),
        }
    }

    /// Returns the allow list.
    pub fn list(&self) -> &Arc<DestinationList> {
        &self.list
    }

    /// Connects to a destination as [`connect::raw`] does to a service. Also returns the address that was dialed.
    pub async fn raw(
        &self,
        destination: &DestinationAddr,
        proxy_protocol: Option<ProxyProtocol>,
        client: Option<SocketAddr>,
    ) -> Result<(BoxIo, IpAddr), AgentFailure> {
        let _timer = ConnectTimer::start();
        let stream = self.connect(destination, Some(SILENCE)).await?;
        let ip = stream.peer_addr().map_err(|e| classify_connect(&e))?.ip();
        let io = connect::announce(Box::new(stream), proxy_protocol, client, destination.port).await?;
        Ok((io, ip))
    }

    /// Returns a connector for the HTTP/1.1 service at a destination.
    pub fn connector(
        self: Arc<Self>,
        destination: DestinationAddr,
        keepalive: Option<Duration>,
    ) -> Connector {
        Connector::checked(Box::new(move || {
            let destinations = self.clone();
            let destination = destination.clone();
            Box::pin(async move { destinations.connect(&destination, keepalive).await })
        }))
    }

    async fn connect(
        &self,
        destination: &DestinationAddr,
        keepalive: Option<Duration>,
    ) -> Result<TcpStream, AgentFailure> {
        if self.stalled.lock().get(destination).is_some_and(|count| *count >= MAX_STALLED_PER_DESTINATION) {
            return Err(AgentFailure::DestinationOverloaded);
        }
        let attempt = self.open(destination, self.resolve(destination), keepalive);
        timeout(CONNECT_TIMEOUT, Box::pin(attempt)).await.map_err(|_| connect::timed_out())?
    }

    /// Connects to the addresses that `lookup` finds. A slow lookup says nothing about the destination, so it does not
    /// count as a stalled attempt, and has a limit of its own.
    async fn open(
        &self,
        destination: &DestinationAddr,
        lookup: impl Future<Output = Result<Vec<SocketAddr>, AgentFailure>>,
        keepalive: Option<Duration>,
    ) -> Result<TcpStream, AgentFailure> {
        let addrs =
            limit_if_slow(lookup, || self.awaiting_dns.try_acquire().map_err(|_| AgentFailure::Dns)).await?;
        let enter = || Stalled::enter(self, destination).ok_or(AgentFailure::DestinationOverloaded);
        limit_if_slow(connect::open(addrs, keepalive), enter).await
    }

    /// Returns the permitted addresses of a destination, of which there is at least one.
    async fn resolve(&self, destination: &DestinationAddr) -> Result<Vec<SocketAddr>, AgentFailure> {
        let list = &self.list;
        let port = destination.port;
        let mut found = match &destination.host {
            None => return Err(AgentFailure::InvalidDestination),
            Some(DestinationHost::Ip(ip)) => vec![SocketAddr::new(*ip, port)],
            Some(DestinationHost::Name(name)) if list.matches(destination) => {
                connect::resolve(name, port).await?
            }
            // The error must not reveal whether a name outside the list exists.
            Some(DestinationHost::Name(name)) if list.has_network_on(port) => {
                connect::resolve(name, port).await.unwrap_or_default()
            }
            Some(DestinationHost::Name(_)) => Vec::new(),
        };
        found.retain(|addr| list.permits(destination, addr.ip()) && !self.is_inspector(addr));
        if found.is_empty() { Err(AgentFailure::DestinationNotAllowed) } else { Ok(found) }
    }

    fn is_inspector(&self, addr: &SocketAddr) -> bool {
        let ip = addr.ip().to_canonical();
        self.inspector.is_some_and(|own| {
            own.port() == addr.port() && (own.ip() == ip || own.ip().is_unspecified() || ip.is_unspecified())
        })
    }
}

/// Runs `step`, which needs a permit to continue past [`STALL_THRESHOLD`].
async fn limit_if_slow<T, P>(
    step: impl Future<Output = Result<T, AgentFailure>>,
    acquire: impl FnOnce() -> Result<P, AgentFailure>,
) -> Result<T, AgentFailure> {
    let mut step = pin!(step);
    if let Ok(result) = timeout(STALL_THRESHOLD, &mut step).await {
        return result;
    }
    let _permit = acquire()?;
    step.await
}

impl<'a> Stalled<'a> {
    fn enter(destinations: &'a Destinations, destination: &'a DestinationAddr) -> Option<Stalled<'a>> {
        let mut stalled = destinations.stalled.lock();
        let own = stalled.get(destination).copied().unwrap_or(0);
        let all = stalled.values().sum::<usize>();
        if own >= MAX_STALLED_PER_DESTINATION || all >= MAX_STALLED_PER_LISTENER {
            return None;
        }
        stalled.insert(destination.clone(), own + 1);
        Some(Stalled(destinations, destination))
    }
}

impl Drop for Stalled<'_> {
    fn drop(&mut self) {
        let Stalled(destinations, destination) = *self;
        let mut stalled = destinations.stalled.lock();
        match stalled.get_mut(destination) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                stalled.remove(destination);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn destinations(item: &str, inspector: Option<SocketAddr>) -> Destinations {
        Destinations::new(Arc::new(DestinationList::parse(&[item.into()]).unwrap()), inspector)
    }

    #[tokio::test]
    async fn the_inspector_is_never_a_destination() {
        let all = destinations("127.0.0.1:*", "127.0.0.1:4040".parse().ok());
        assert_eq!(
            all.resolve(&"127.0.0.1:4040".parse().unwrap()).await,
            Err(AgentFailure::DestinationNotAllowed)
        );
        assert!(all.resolve(&"127.0.0.1:4041".parse().unwrap()).await.is_ok());
    }

    #[tokio::test]
    async fn a_slow_lookup_is_not_a_stalled_attempt() {
        let service = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let all = Arc::new(destinations("db:1", None));
        let addr = service.local_addr().unwrap();
        let mut attempts = tokio::task::JoinSet::new();
        for _ in 0..2 * MAX_STALLED_PER_DESTINATION {
            let all = all.clone();
            let destination = "db:1".parse::<DestinationAddr>().unwrap();
            let lookup = async move {
                tokio::time::sleep(STALL_THRESHOLD * 3 / 2).await;
                Ok(vec![addr])
            };
            attempts.spawn(async move { all.open(&destination, lookup, None).await });
        }
        assert!(attempts.join_all().await.iter().all(Result::is_ok));
    }

    #[test]
    fn stalled_attempts_are_limited_per_destination_and_listener() {
        let all = destinations("*:*", None);
        let addrs: Vec<DestinationAddr> =
            (1..=20).map(|port| format!("db:{port}").parse().unwrap()).collect();
        let enter = |addr| (0..100).filter_map(|_| Stalled::enter(&all, addr)).collect::<Vec<_>>();
        let held: Vec<_> = addrs.iter().map(enter).collect();
        assert_eq!(held[0].len(), MAX_STALLED_PER_DESTINATION);
        assert_eq!(held.iter().flatten().count(), MAX_STALLED_PER_LISTENER);
        drop(held);
        assert!(all.stalled.lock().is_empty());
    }
}
