//! Invariants and convergence checks.

use std::sync::Arc;

use piko_cluster::{Hop, NodeView, RemoteNode, Status};
use rand::RngExt as _;

use crate::chaos::{ENDPOINTS, endpoint};
use crate::world::{Matrix, Process, World};

/// How long a route may outlive its owner: up to 8 s for memberlist to notice, plus a margin.
const MAX_ROUTE_LINGER: u64 = 9_000;
/// Convergence time of two connected nodes: 1.5 s for memberlist, three heartbeats (two may be lost) for each of three
/// pulls (two may be truncated), and 1.5 s of packet delay.
const CONVERGE: u64 = 16_000;
/// Convergence time with UDP blocked: up to 7 s for memberlist, 1 s for the link, and three polls of up to 3 s each.
const CONVERGE_BY_LINKS: u64 = 20_000;
/// Time to find a relay path: 1.5 s for memberlist, 3 s for the link, three messages (two may be lost), and 1.5 s of
/// packet delay.
const FIND_RELAY: u64 = 10_000;

/// Time to find a relay path with UDP blocked: as above, for two links in sequence.
const FIND_RELAY_BY_LINKS: u64 = 22_000;

/// Checks the invariants that must hold at all times.
pub(crate) fn invariants(world: &mut World) -> Result<(), String> {
    for node in world.nodes() {
        let Some(process) = &world.processes[node] else { continue };
        no_route_outlives_its_owner(world, process)?;
        let state = process.replicator.state();
        let views = state.nodes();
        let remotes = state.active_remotes();
        for other in world.nodes().filter(|other| *other != node) {
            let Some(far) = &world.processes[other] else { continue };
            nothing_is_lost(world, (node, process, &views), (other, far))?;
            relay_path_exists(world, (node, process, &remotes), (other, far))?;
        }
    }
    no_endless_hop(world)
}

/// The process's name in failure messages.
fn name(process: &Process) -> String {
    format!("{}/{}", process.replicator.identity().id, process.epoch())
}

/// Checks that all nodes agree after a period without faults.
pub(crate) fn converged(world: &World) -> Result<(), String> {
    let alive: Vec<_> = world.processes.iter().flatten().collect();
    for process in &alive {
        let own = name(process);
        let views = process.replicator.state().nodes();
        for far in &alive {
            let id = name(far);
            let view = views.iter().find(|view| view.identity.epoch == far.epoch());
            let view = view.ok_or_else(|| format!("{own} does not know {id}"))?;
            if view.status != Status::Active || view.endpoints != far.truth {
                return Err(format!(
                    "{own} has {id} {:?} with {:?}, not {:?}",
                    view.status, view.endpoints, far.truth
                ));
            }
            if view.links.len() != alive.len() - 1 {
                return Err(format!("{own} has {id} linked only to {:?}", view.links));
            }
        }
        if views.iter().filter(|view| view.status == Status::Active).count() != alive.len() {
            return Err(format!("{own} considers a dead node active"));
        }
    }
    Ok(())
}

fn no_route_outlives_its_owner(world: &World, process: &Process) -> Result<(), String> {
    for route in (0..ENDPOINTS).map(endpoint) {
        for remote in process.replicator.state().remote(route).iter().flat_map(|routes| routes.iter()) {
            let ended = world.ended.get(&remote.node.epoch);
            if ended.is_some_and(|ended| world.now - ended > MAX_ROUTE_LINGER) {
                let own = name(process);
                return Err(format!("{own} routes {route} to {}, which ended at {ended:?}", remote.node.id));
            }
        }
    }
    Ok(())
}

/// Checks that every `listen` and `unlisten` reaches each connected node.
fn nothing_is_lost(
    world: &World,
    (node, process, views): (usize, &Process, &[NodeView]),
    (other, far): (usize, &Process),
) -> Result<(), String> {
    let young = process.started.max(far.started);
    let since = |passes: &Matrix<Option<u64>>| passes[node][other].unwrap_or(world.now).max(young);
    let connected_since = since(&world.connected_since);
    let udp_since = since(&world.udp_since);
    let id = name(far);
    let view = views.iter().find(|view| view.identity.epoch == far.epoch());
    // Fast path: the tables usually agree, and comparing them is cheaper than a lookup per endpoint.
    if view.is_some_and(|view| view.status == Status::Active && view.endpoints == far.truth) {
        return Ok(());
    }
    for route in (0..ENDPOINTS).map(endpoint) {
        let changed = far.changed.get(route).copied().unwrap_or(0);
        let for_long = |since: u64, long: u64| world.now - since.max(changed) > long;
        if !for_long(udp_since, CONVERGE) && !for_long(connected_since, CONVERGE_BY_LINKS) {
            continue;
        }
        let here =
            view.filter(|view| view.status == Status::Active).and_then(|view| view.endpoints.get(route));
        if here != far.truth.get(route) {
            let own = name(process);
            let status = view.map(|view| view.status);
            return Err(format!(
                "{own} has {here:?} of {route} at {id} ({status:?}), not {:?}",
                far.truth.get(route)
            ));
        }
    }
    Ok(())
}

/// Checks that two nodes have a path whenever a third node reaches both.
fn relay_path_exists(
    world: &World,
    (node, process, remotes): (usize, &Process, &[Arc<RemoteNode>]),
    (other, far): (usize, &Process),
) -> Result<(), String> {
    let reaches = |k: usize, passes: &Matrix<Option<u64>>, long: u64| {
        let since = |a: usize, b: usize| passes[a][b].is_some_and(|since| world.now - since > long);
        let old = |process: &Process| world.now - process.started > long;
        let third = world.processes[k].as_ref().is_some_and(old);
        third && old(process) && old(far) && since(node, k) && since(k, other)
    };
    let third = world.nodes().filter(|k| *k != node && *k != other).find(|k| {
        reaches(*k, &world.udp_since, FIND_RELAY) || reaches(*k, &world.connected_since, FIND_RELAY_BY_LINKS)
    });
    let Some(third) = third else { return Ok(()) };
    let failure =
        |what: &str| Err(format!("{} {what} {}, though node {third} reaches both", name(process), name(far)));
    let Some(remote) = remotes.iter().find(|remote| remote.epoch == far.epoch()) else {
        return failure("has lost");
    };
    let through = |via: u64| world.node_of(via).is_some_and(|k| world.has_link(node, k, via));
    if world.has_link(node, other, remote.epoch)
        || process.replicator.state().linked_to(remote).iter().any(|via| through(via.epoch))
    {
        return Ok(());
    }
    failure("has no path to")
}

/// Follows a random request and checks that it crosses at most two links.
fn no_endless_hop(world: &mut World) -> Result<(), String> {
    let nodes = world.nodes();
    let mut at = world.rng.random_range(nodes);
    let route = endpoint(world.rng.random_range(0..ENDPOINTS));
    let Some(process) = &world.processes[at] else { return Ok(()) };
    let state = process.replicator.state();
    let Some(routes) = state.remote(route) else { return Ok(()) };
    let to = &routes[0].node;
    let (mut next, mut hop) = match state.linked_to(to).first() {
        Some(via) => (via.id.clone(), Hop::Through(to.id.clone())),
        None => (to.id.clone(), Hop::Last),
    };
    for _ in 0..2 {
        let Some(reached) = world.linked_by_id(at, &next) else { return Ok(()) }; // refused there
        at = reached;
        match hop.next() {
            Some(onward) => (next, hop) = onward,
            None => return Ok(()), // delivered to an agent, or refused
        }
    }
    Err(format!("a request for {route} crosses more than two links"))
}
