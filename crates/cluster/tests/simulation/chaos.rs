//! Fault injection: agent churn, node crashes, restarts and shutdowns, partitions, and paths that drop only packets.

use std::sync::LazyLock;

use piko_cluster::Listing;
use piko_wire::RouteId;
use rand::RngExt as _;

use crate::world::{MAX_NODES, World};

pub(crate) const ENDPOINTS: usize = 12;

/// The `n`th endpoint of the pool that all nodes share.
pub(crate) fn endpoint(n: usize) -> &'static RouteId {
    static ALL: LazyLock<Vec<RouteId>> =
        LazyLock::new(|| (0..ENDPOINTS).map(|n| format!("endpoint-{n}").parse().unwrap()).collect());
    &ALL[n]
}

/// A sequence of random faults.
#[derive(Default)]
pub(crate) struct Chaos {
    next: u64,
}

impl Chaos {
    /// Occasionally changes endpoints or injects a fault.
    pub(crate) fn step(&mut self, world: &mut World) {
        let nodes = world.nodes();
        if world.rng.random_bool(0.1) {
            let node = world.rng.random_range(nodes.clone());
            // A burst of changes, which may span several packets.
            for _ in 0..world.rng.random_range(1..20) {
                let route = endpoint(world.rng.random_range(0..ENDPOINTS));
                let upstreams = world.rng.random_range(0..3);
                let out = world.rng.random_range(0..=upstreams);
                world.set(node, route, Listing { upstreams, out, ..Listing::default() });
            }
        }
        if world.now < self.next {
            return;
        }
        self.next = world.now + world.rng.random_range(200..6_000);
        let a = world.rng.random_range(nodes.clone());
        let b = world.rng.random_range(nodes.clone());
        match world.rng.random_range(0..15) {
            0 => world.end(a, false),
            1 => world.end(a, true),
            2 | 3 => {
                // Restart before any peer can notice.
                world.end(a, false);
                world.start(a);
            }
            4 => {
                for node in nodes {
                    if world.processes[node].is_none() {
                        world.start(node);
                    }
                }
            }
            5 | 6 => {
                world.partitioned[a][b] = true;
                world.partitioned[b][a] = true;
            }
            7 => world.partitioned[a][b] = true,
            8 => {
                for other in nodes.clone() {
                    world.partitioned[a][other] = true;
                    world.partitioned[other][a] = true;
                }
            }
            9 => {
                let halves: Vec<bool> = nodes.clone().map(|_| world.rng.random_bool(0.5)).collect();
                for x in nodes.clone() {
                    for y in nodes.clone() {
                        world.partitioned[x][y] |= halves[x] != halves[y];
                    }
                }
            }
            10 => world.udp_blocked[a][b] = true,
            11 => {
                world.udp_blocked[a][b] = true;
                world.udp_blocked[b][a] = true;
            }
            12 => world.udp_blocked = [[true; MAX_NODES]; MAX_NODES],
            _ => world.heal(),
        }
    }
}
