//! Node discovery. The configured addresses are resolved and joined periodically, so that partitions heal.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use piko_units::Backoff;
use rand::RngExt as _;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::balancer::{self, Backends};
use super::gossip::Gossip;
use super::initial_sync;
use super::options::{ClusterError, Options};
use super::table::Table;

/// Timeout for joining one node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Joins run concurrently, so that unresponsive addresses do not delay the others.
const MAX_CONCURRENT_JOINS: usize = 16;
/// Timeout for one DNS lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Delays between attempts of the first join.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
/// Interval between attempts to rejoin missing nodes.
const REJOIN_INTERVAL: Duration = Duration::from_secs(5);

/// Joins the configured nodes at startup and rejoins missing ones.
#[derive(Clone)]
pub(super) struct Joiner {
    addresses: Vec<String>,
    balancer: Option<String>,
    within: Duration,
    abort: bool,
    gossip: Arc<Gossip>,
    table: Arc<Table>,
}

/// One round over all addresses.
struct Round {
    /// The known members that were reached. Any other address may lead back to this node.
    joined: usize,
    failures: Vec<String>,
    /// Whether the advertised address is among them. It is not dialed.
    has_own: bool,
}

impl Joiner {
    pub(super) fn new(options: &Options, gossip: Arc<Gossip>, table: Arc<Table>) -> Self {
        Joiner {
            addresses: options.join.clone(),
            balancer: options.join_balancer.clone(),
            within: options.join_timeout,
            abort: options.abort_if_join_fails,
            gossip,
            table,
        }
    }

    /// Whether any join addresses are configured.
    pub(super) fn has_addresses(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// The initial join. It retries only if failure is fatal; otherwise the rejoin loop takes over.
    pub(super) async fn join_first(&self) -> Result<usize, ClusterError> {
        let joined = match self.abort {
            true => self.retry(|| self.attempt()).await?,
            false => self.attempt().await.unwrap_or_else(|failures| {
                warn!(reason = failures.join("; "), "joined no node yet; serving alone and retrying");
                0
            }),
        };
        self.retry(|| self.check_unique_id()).await?;
        Ok(joined)
    }

    /// Of two nodes with one ID, only one gets each command, so the second may not even serve alone.
    async fn check_unique_id(&self) -> Result<(), Vec<String>> {
        match self.duplicates().await.first() {
            Some(addr) => {
                Err(vec![format!("{addr} has this node's cluster.node_id; give each node its own")])
            }
            None => Ok(()),
        }
    }

    /// The running nodes that have this one's ID. The table ignores them.
    async fn duplicates(&self) -> Vec<SocketAddr> {
        let mut running = Vec::new();
        for addr in self.gossip.members_with_own_id().await {
            running.extend(self.join(addr).await.is_ok().then_some(addr));
        }
        running
    }

    /// Waits while a running node rejects this one's secret, unless a joined node is ready. Starting nodes with the same
    /// wrong secret would otherwise form a second cluster, without the revocations.
    pub(super) async fn confirm<F>(&self, has_ready_peer: impl Fn() -> F) -> Result<(), ClusterError>
    where
        F: Future<Output = bool>,
    {
        if !self.abort || self.gossip.take_rejection().is_none() || has_ready_peer().await {
            return Ok(());
        }
        let attempt = || async {
            let joined = self.attempt().await?;
            match self.gossip.take_rejection() {
                Some(addr) if !has_ready_peer().await => Err(vec![format!(
                    "{addr}: runs with another cluster secret, and no node with this one is ready"
                )]),
                _ => Ok(joined),
            }
        };
        self.retry(attempt).await.map(drop)
    }

    async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, ClusterError>
    where
        F: Future<Output = Result<T, Vec<String>>>,
    {
        let deadline = Instant::now() + self.within;
        let mut backoff = BACKOFF;
        loop {
            let last = match attempt().await {
                Ok(done) => return Ok(done),
                Err(failures) => failures.join("; "),
            };
            let delay = backoff.next_delay();
            if Instant::now() + delay > deadline {
                let addresses = self.addresses.clone();
                return Err(ClusterError::Join { addresses, within: self.within, last });
            }
            warn!(reason = last, "failed to join; retrying");
            sleep(delay).await;
        }
    }

    /// One attempt of the initial join. Returns the number of nodes joined, which is 0 only if there is no other node.
    async fn attempt(&self) -> Result<usize, Vec<String>> {
        let (Round { joined, mut failures, has_own }, backends) = tokio::join!(self.round(), self.backends());
        let joined = joined.max(self.gossip.other_members().await);
        let mut is_alone = failures.is_empty();
        match backends {
            None => {}
            Some(Backends::Reached) => is_alone = true,
            Some(Backends::Incomplete(failure)) => {
                is_alone = false;
                failures.push(failure);
            }
            Some(Backends::Unknown(failure)) => failures.push(failure),
        }
        let is_only_entry = has_own && is_alone && joined == 0;
        if self.gossip.take_duplicate_address() || is_only_entry && self.gossip.is_address_taken().await {
            let own = self.gossip.addr();
            failures.push(format!("another node also advertises {own}; set cluster.gossip.advertise_addr"));
            is_alone = false;
        }
        if joined > 0 && !initial_sync::finds_peer(&self.table).await {
            failures.push("the nodes that responded have left, or have this node's cluster.node_id".into());
            return Err(failures);
        }
        if joined > 0 || is_alone { Ok(joined) } else { Err(failures) }
    }

    /// Joins the nodes behind the balancer, if there is one.
    async fn backends(&self) -> Option<Backends> {
        let name = self.balancer.as_deref()?;
        let found = match self.resolve(name).await {
            Ok(found) => found,
            Err(e) => return Some(Backends::Unknown(format!("{name}: {e}"))),
        };
        // A dual-stack balancer has the same nodes behind both addresses.
        let is_ipv4 = self.gossip.addr().is_ipv4();
        let addr = found.into_iter().min_by_key(|addr| addr.is_ipv4() != is_ipv4)?;
        Some(balancer::sample(|| self.join(addr)).await)
    }

    /// Rejoins missing nodes until stopped.
    pub(super) async fn rejoin(self, stop: CancellationToken) {
        loop {
            // Jitter, so that nodes do not all rejoin at once after a partition.
            let delay = REJOIN_INTERVAL.mul_f64(rand::rng().random_range(0.8..1.2));
            tokio::select! {
                () = sleep(delay) => {}
                () = stop.cancelled() => return,
            }
            tokio::select! {
                (round, duplicates) = async { tokio::join!(self.round(), self.duplicates()) } => {
                    debug!(joined = round.joined, "looked for missing nodes");
                    // One that was frozen or cut off has escaped the check of the first join.
                    for addr in &duplicates {
                        warn!(%addr, "another node has this node's cluster.node_id; give each node its own");
                    }
                    self.table.set_duplicates(duplicates);
                }
                () = stop.cancelled() => return,
            }
        }
    }

    async fn round(&self) -> Round {
        let mut round = Round { joined: 0, failures: Vec::new(), has_own: false };
        let mut missing = BTreeSet::new();
        let mut aliases = BTreeSet::new();
        let has_own_family = |addr: &SocketAddr| addr.is_ipv4() == self.gossip.addr().is_ipv4();
        let in_touch: BTreeSet<_> = self.table.healthy_members().into_iter().collect();
        for name in &self.addresses {
            match self.resolve(name).await {
                Ok(found) => {
                    // A dual-stack name has the same node behind both addresses.
                    if found.iter().any(has_own_family) {
                        aliases.extend(found.iter().copied().filter(|addr| !has_own_family(addr)));
                    }
                    missing.extend(found);
                }
                Err(e) => round.failures.push(format!("{name}: {e}")),
            }
        }
        let lost = self.table.members_to_rejoin();
        let listed = missing.clone();
        missing.extend(&lost);
        round.has_own = missing.remove(&self.gossip.addr());
        round.joined = missing.intersection(&in_touch).count();
        let joins: Vec<_> = missing
            .difference(&in_touch)
            .map(|&addr| self.join(addr).map(move |result| (addr, result)))
            .collect();
        let mut joins = stream::iter(joins).buffer_unordered(MAX_CONCURRENT_JOINS);
        let mut failed = Vec::new();
        let mut has_succeeded = round.joined > 0;
        while let Some((addr, result)) = joins.next().await {
            has_succeeded |= result.is_ok();
            match result {
                Ok(()) => round.joined += usize::from(lost.contains(&addr)),
                Err(failure) => failed.push((addr, failure)),
            }
        }
        failed.retain(|(addr, _)| !has_succeeded || !aliases.contains(addr));
        // memberlist's errors are only text.
        let may_run =
            failed.iter().filter(|(addr, failure)| listed.contains(addr) && !failure.contains("refused"));
        self.table.set_unjoined(may_run.map(|(addr, _)| *addr).collect());
        round.failures.extend(failed.into_iter().map(|(_, failure)| failure));
        round
    }

    pub(super) async fn join(&self, addr: SocketAddr) -> Result<(), String> {
        match timeout(JOIN_TIMEOUT, self.gossip.join(addr)).await {
            Ok(result) => result.map_err(|e| format!("{addr}: {e}")),
            Err(_) => Err(format!("{addr}: no response within {JOIN_TIMEOUT:?}")),
        }
    }

    /// Resolves a name to all its addresses. The port defaults to this node's gossip port.
    async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, String> {
        let port = self.gossip.addr().port();
        if let Ok(addr) = name.parse::<SocketAddr>() {
            return Ok(vec![addr]);
        }
        if let Ok(ip) = name.trim_matches(['[', ']']).parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let with_port = if name.contains(':') { name.to_owned() } else { format!("{name}:{port}") };
        match timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(with_port)).await {
            Ok(Ok(found)) => Ok(found.collect()),
            Ok(Err(e)) => Err(format!("DNS lookup: {e}")),
            Err(_) => Err(format!("DNS lookup: no response within {LOOKUP_TIMEOUT:?}")),
        }
    }
}
