#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rand::RngExt as _;

use super::*;
use crate::route::target::TargetId;

/// A grow-only set.
#[derive(Default)]
struct Set<const IS_COMMUTATIVE: bool> {
    items: Mutex<BTreeSet<u8>>,
    merges: AtomicUsize,
    committed: Mutex<BTreeSet<u8>>,
}

#[async_trait]
impl<const IS_COMMUTATIVE: bool> Replica for Set<IS_COMMUTATIVE> {
    type Observed = ();

    const PATH: &'static str = "/set";
    const PULL_TIMEOUT: Duration = Duration::from_millis(1);
    const CONCURRENCY: usize = 1;
    const IS_COMMUTATIVE: bool = IS_COMMUTATIVE;

    fn digest(&self, _: &NodeId) -> String {
        format!("{:?}", self.items.lock())
    }

    fn export(&self, digest: &str) -> Option<Vec<u8>> {
        let items = self.items.lock();
        (digest != format!("{items:?}")).then(|| items.iter().copied().collect())
    }

    async fn merge(&self, _: &NodeId, export: &[u8], _: &dyn Peers, (): &mut ()) -> Result<(), QueryError> {
        self.merges.fetch_add(1, Relaxed);
        self.items.lock().extend(export);
        Ok(())
    }

    async fn commit(&self) {
        self.committed.lock().clone_from(&self.items.lock());
    }

    fn expire(&self, _: &[NodeId]) -> Vec<NodeId> {
        Vec::new()
    }
}

#[derive(Clone, Copy)]
enum Fault {
    Unreachable,
    Stalled,
    OldRelease,
    /// Gossip has given up on it.
    Inactive,
}

/// Nodes whose IDs are their indexes. Node `i` starts with the item `i`.
struct Network<const C: bool> {
    sets: Vec<Arc<Set<C>>>,
    faults: Mutex<Vec<Option<Fault>>>,
    queries: AtomicUsize,
}

struct View<const C: bool>(usize, Arc<Network<C>>);

fn id(index: usize) -> NodeId {
    index.to_string().parse().unwrap()
}

#[async_trait]
impl<const C: bool> Peers for View<C> {
    fn local_id(&self) -> NodeId {
        id(self.0)
    }

    fn active(&self) -> Vec<NodeId> {
        let is_inactive = |node: &NodeId| {
            matches!(self.1.faults.lock()[node.as_str().parse::<usize>().unwrap()], Some(Fault::Inactive))
        };
        self.members().into_iter().filter(|node| !is_inactive(node)).collect()
    }

    fn members(&self) -> Vec<NodeId> {
        (0..self.1.sets.len()).filter(|index| *index != self.0).map(id).collect()
    }

    fn knows(&self, _: &NodeId) -> bool {
        true
    }

    async fn new_links(&self, _: &mut HashSet<TargetId>) -> Vec<NodeId> {
        std::future::pending().await
    }

    async fn query(&self, node: &NodeId, _: &Method, target: &str) -> Result<QueryResponse, QueryError> {
        self.1.queries.fetch_add(1, Relaxed);
        let index: usize = node.as_str().parse().unwrap();
        let fault = self.1.faults.lock()[index];
        let (status, body) = match (fault, self.1.sets[index].export(&argument(target.strip_prefix("/set?"))))
        {
            (Some(Fault::Unreachable | Fault::Inactive), _) => return Err(QueryError::NoLink),
            (Some(Fault::Stalled), _) => std::future::pending().await,
            (Some(Fault::OldRelease), _) => (StatusCode::NOT_FOUND, b"404 page not found".to_vec()),
            (None, Some(export)) => (StatusCode::OK, export),
            (None, None) => (StatusCode::NO_CONTENT, Vec::new()),
        };
        Ok(QueryResponse { status, headers: Default::default(), body: body.into() })
    }
}

fn network<const C: bool>(size: u8) -> Arc<Network<C>> {
    let sets = (0..size).map(|item| Arc::new(Set { items: Mutex::new([item].into()), ..Set::default() }));
    let faults = Mutex::new(vec![None; size.into()]);
    Arc::new(Network { sets: sets.collect(), faults, queries: AtomicUsize::new(0) })
}

fn node<const C: bool>(network: &Arc<Network<C>>, index: usize, is_enabled: bool) -> Arc<Replicator<Set<C>>> {
    Replicator::enabled_if(is_enabled, network.sets[index].clone(), Arc::new(View(index, network.clone())))
}

#[tokio::test]
async fn periodic_pulls_converge_despite_failures_and_then_transfer_nothing() {
    for seed in 0..20 {
        let network = network::<true>(12);
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes: Vec<_> = (0..12).map(|index| node(&network, index, true)).collect();
        for node in &nodes {
            *node.rng.lock() = StdRng::from_rng(&mut rng);
        }
        for _ in 0..12 {
            network.faults.lock().fill_with(|| rng.random_bool(0.3).then_some(Fault::Unreachable));
            for node in &nodes {
                node.repair().await;
            }
        }
        assert!(network.sets.iter().all(|set| set.committed.lock().len() == 12), "seed {seed}");
        assert_eq!(network.queries.load(Relaxed), 12 * 12 * FANOUT);
        network.faults.lock().fill(None);
        let merges = nodes[0].local.merges.load(Relaxed);
        nodes[0].catch_up().await;
        assert_eq!(nodes[0].local.merges.load(Relaxed), merges, "seed {seed}");
    }
}

#[tokio::test]
async fn failed_peers_do_not_hide_the_others() {
    let network = network::<true>(5);
    *network.faults.lock() =
        vec![None, Some(Fault::Stalled), Some(Fault::Unreachable), Some(Fault::OldRelease), None];
    let node = node(&network, 0, true);
    let pulls = node.pull_all(node.peers.active()).await;
    let outcomes: Vec<_> = pulls.into_iter().map(|pull| (pull.node, pull.is_complete)).collect();
    assert_eq!(outcomes, [(id(1), false), (id(2), false), (id(4), true)]);
    assert_eq!(*node.local.committed.lock(), [0, 4].into());
}

#[tokio::test]
async fn ordered_store_pulls_only_in_scheduled_rounds_and_once_per_node() {
    let network = network::<false>(3);
    let node = node(&network, 0, true);
    node.schedule([id(1), id(1)]);
    node.repair().await;
    assert_eq!(network.queries.load(Relaxed), 0);
    node.pull_scheduled().await;
    node.pull_scheduled().await;
    assert_eq!((network.queries.load(Relaxed), node.local.committed.lock().len()), (2, 3));
}

#[tokio::test]
async fn disabled_store_sends_nothing_but_is_still_committed() {
    let network = network::<true>(2);
    let node = node(&network, 0, false);
    node.catch_up().await;
    node.repair().await;
    assert!(node.announce("/set", "").await.iter().all(|(_, response)| response.is_err()));
    assert_eq!((network.queries.load(Relaxed), node.local.committed.lock().len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn synchronizing_waits_for_the_oldest_peer() {
    let network = network::<true>(3);
    network.faults.lock()[1] = Some(Fault::Unreachable);
    let node = node(&network, 0, true);
    let mut synchronized = std::pin::pin!(node.synchronize());
    assert!(timeout(Duration::from_secs(600), &mut synchronized).await.is_err());
    network.faults.lock()[1] = None;
    synchronized.await;
    assert_eq!(*node.local.committed.lock(), [0, 1, 2].into());
}

#[tokio::test]
async fn another_starting_node_does_not_stand_in_for_the_oldest() {
    let network = network::<true>(3);
    network.faults.lock()[0] = Some(Fault::Inactive);
    assert!(!node(&network, 2, true).synchronize().await);
}
