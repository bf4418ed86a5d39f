//! Initial sync. A joining node waits for another node's table, or it would report existing endpoints as unknown.

use std::time::Duration;

use piko_cluster::FirstTable;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::table::Table;

/// How long to wait with no other node present before serving alone. Joined nodes appear within milliseconds, but may
/// leave again.
const ALONE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the other tables after the first. A node that has just failed must not hold up the start.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between warnings about a missing table, which normally arrives within milliseconds.
const WARN_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a node that memberlist has just joined becomes a member. One with this node's ID does not.
pub(super) async fn finds_peer(table: &Table) -> bool {
    let mut changes = table.subscribe_changes();
    let deadline = Instant::now() + ALONE_TIMEOUT;
    while table.first_table() == FirstTable::NoPeers {
        if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

/// Waits for the other nodes' tables, for the first without a timeout while a node is present. `joined` is whether a join
/// succeeded, in which case a node is about to appear.
pub(super) async fn table(table: &Table, joined: bool) {
    let mut changes = table.subscribe_changes();
    let mut seen = Instant::now();
    let mut before = None;
    loop {
        let first = table.first_table();
        if before != Some(first) {
            seen = Instant::now();
            before = Some(first);
        }
        let until = match first {
            FirstTable::Here if table.has_all_tables() => return,
            FirstTable::Here => seen + OTHERS_TIMEOUT,
            FirstTable::NoPeers => seen + if joined { ALONE_TIMEOUT } else { Duration::ZERO },
            FirstTable::Pending => seen + WARN_INTERVAL,
        };
        match timeout_at(until, changes.changed()).await {
            Ok(Ok(())) => {}
            // The node has stopped.
            Ok(Err(_)) => return,
            Err(_) if first == FirstTable::Here => {
                return warn!("ready without the routing tables of some nodes");
            }
            Err(_) if first == FirstTable::NoPeers => {
                return warn!("no other node found; ready without a remote routing table");
            }
            Err(_) => {
                warn!("not ready: waiting for a routing table from another node");
                seen = Instant::now();
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::net::SocketAddr;
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use piko_cluster::{Caps, Config, Event, Identity};
    use tokio::time::timeout;

    use super::*;

    const OTHER: ([u8; 4], u16) = ([10, 0, 0, 2], 8003);

    fn identity(id: &str) -> Identity {
        let [proxy_addr, admin_addr, peer_addr] =
            ["10.0.0.1:1", "10.0.0.1:2", "10.0.0.1:3"].map(str::to_owned);
        Identity { id: id.parse().unwrap(), epoch: 1, proxy_addr, admin_addr, peer_addr }
    }

    fn new() -> Table {
        let caps = Caps { nodes: 8, endpoints: 8 };
        Table::new(Config { identity: identity("this"), caps, max_packet: 1400 })
    }

    #[tokio::test(start_paused = true)]
    async fn waits_indefinitely_while_another_node_is_present() {
        let mine = new();
        let other = SocketAddr::from(OTHER);
        mine.handle_event(Event::Up(other, identity("other")));
        let mut ready = pin!(table(&mine, true));
        assert!(timeout(Duration::from_secs(24 * 3600), &mut ready).await.is_err());
        mine.pulled(other, 1);
        ready.now_or_never().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_the_table_of_every_node() {
        let mine = new();
        let others = [OTHER, ([10, 0, 0, 3], 8003)].map(SocketAddr::from);
        mine.handle_event(Event::Up(others[0], identity("second")));
        mine.handle_event(Event::Up(others[1], identity("third")));
        let mut ready = pin!(table(&mine, true));
        for other in others {
            assert!((&mut ready).now_or_never().is_none());
            mine.pulled(other, 1);
        }
        ready.now_or_never().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn serves_alone_after_a_timeout() {
        let start = Instant::now();
        table(&new(), false).await;
        assert_eq!(start.elapsed(), Duration::ZERO, "nothing was joined");
        table(&new(), true).await;
        assert_eq!(start.elapsed(), ALONE_TIMEOUT, "waits for the joined node to appear");

        let mine = new();
        let other = SocketAddr::from(OTHER);
        mine.handle_event(Event::Up(other, identity("other")));
        let mut ready = pin!(table(&mine, true));
        assert!(timeout(Duration::from_secs(60), &mut ready).await.is_err());
        mine.handle_event(Event::Down(other));
        assert!((&mut ready).now_or_never().is_none(), "it may come back");
        timeout(2 * ALONE_TIMEOUT, ready).await.unwrap();
    }
}
