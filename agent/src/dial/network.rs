//! Detection of a new local address or route, and of a wake from sleep.
//!
//! Connecting a UDP socket sends nothing, and shows on every system which source address a packet would have.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, SystemTime};

use piko_tunnel::liveness::lifecycle::Event;
use piko_tunnel::liveness::line::Line;
use tokio::time::{Instant, sleep_until};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A gap of this length between two checks means that the machine has slept. The gap is measured by the wall clock,
/// since the monotonic one may stop meanwhile.
const SLEEP: Duration = Duration::from_secs(3);
/// The maximum number of routes to watch, which is as many as an agent's file allows tunnels.
const MAX_ROUTES: usize = 8;

/// After a change of the network, a connection has this much more than its round trip to respond.
const PROBE_MARGIN: Duration = Duration::from_millis(250);

/// Suspends the connection unless it still works.
pub(crate) fn probe(line: &Line) {
    line.send(Event::Probe(line.min_rtt() + PROBE_MARGIN));
}

/// A watch on the routes to the addresses that the agent has connected to.
pub(crate) struct NetworkWatch {
    /// Each destination with its source address, if it has a route. The newest is first.
    routes: Vec<(SocketAddr, Option<IpAddr>)>,
    /// When the routes were last checked, by the monotonic clock and by the wall clock.
    checked: (Instant, SystemTime),
}

impl NetworkWatch {
    pub(crate) fn new() -> NetworkWatch {
        NetworkWatch { routes: Vec::new(), checked: (Instant::now(), SystemTime::now()) }
    }

    pub(crate) fn add(&mut self, to: SocketAddr) {
        if !to.ip().is_loopback() && self.routes.iter().all(|(known, _)| *known != to) {
            self.routes.truncate(MAX_ROUTES - 1);
            self.routes.insert(0, (to, source(to)));
        }
    }

    /// Waits for a change, and describes it. Cancel safe.
    pub(crate) async fn changed(&mut self) -> &'static str {
        while !self.routes.is_empty() {
            sleep_until(self.checked.0 + CHECK_INTERVAL).await;
            if let Some(change) = self.check(SystemTime::now(), source) {
                return change;
            }
        }
        std::future::pending().await
    }

    fn check(
        &mut self,
        now: SystemTime,
        source: impl Fn(SocketAddr) -> Option<IpAddr>,
    ) -> Option<&'static str> {
        let (_, before) = std::mem::replace(&mut self.checked, (Instant::now(), now));
        let mut change = now.duration_since(before).is_ok_and(|gap| gap > SLEEP).then_some("wake from sleep");
        for (to, from) in &mut self.routes {
            let current = source(*to);
            if current != *from {
                *from = current;
                change = Some(if from.is_some() { "new address or route" } else { "no route" });
            }
        }
        change
    }
}

/// Returns the source address that a packet to `to` would have, or `None` if there is no route.
pub(crate) fn source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let node = SocketAddr::from(([127, 0, 0, 1], 1));
        let old = source(node);
        let new = Some(IpAddr::from([127, 0, 0, 2]));
        assert_eq!(old, Some(node.ip()));
        let mut watch = NetworkWatch { routes: vec![(node, old)], ..NetworkWatch::new() };
        for (seconds, from, expected) in [
            (1, old, None),
            (1, None, Some("no route")),
            (1, new, Some("new address or route")),
            (60, new, Some("wake from sleep")),
            (1, new, None),
        ] {
            assert_eq!(watch.check(watch.checked.1 + Duration::from_secs(seconds), |_| from), expected);
        }
    }
}
