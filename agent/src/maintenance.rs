//! The background tasks of each listener: eviction of idle connections, and health checks.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::registry::Follower;
use crate::serve::health::{self, UnhealthyEndpoints};
use crate::service::{Service, Target};

/// Starts and stops the tasks as listeners come and go.
pub(crate) async fn run(mut listeners: Follower, unhealthy: watch::Sender<UnhealthyEndpoints>) -> Infallible {
    let mut tasks = HashMap::new();
    loop {
        let changes = listeners.changed().await;
        for entry in changes.removed {
            if let Some(mut set) = tasks.remove(&entry.id) {
                JoinSet::shutdown(&mut set).await;
            }
            // A later listener on the endpoint starts healthy.
            unhealthy.send_if_modified(|all| all.remove(entry.service.endpoint.as_str()));
        }
        for entry in changes.added {
            tasks.insert(entry.id, spawn(&entry.service, &unhealthy));
        }
    }
}

/// Starts the tasks of one listener. Dropping the result aborts them.
fn spawn(service: &Arc<Service>, unhealthy: &watch::Sender<UnhealthyEndpoints>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    if service.revision.get().is_some() {
        tasks.spawn(follow_revisions(service.clone()));
    } else {
        evict_idle(service, &mut tasks);
    }
    if let Some(config) = service.health.clone() {
        tasks.spawn(health::probe(service.clone(), config, unhealthy.clone()));
    }
    tasks
}

/// Evicts the idle connections of a listener's latest revision. It holds no other revision's pools, so that those close
/// with their last request.
async fn follow_revisions(service: Arc<Service>) {
    loop {
        let mut tasks = JoinSet::new();
        let current = service.current();
        evict_idle(&current, &mut tasks);
        service.revised.notified().await;

        // A long request may hold the old revision, whose idle connections nothing would evict.
        let next = service.current();
        if !Arc::ptr_eq(&current, &next) {
            let gone = current.backends().filter(|old| !next.backends().any(|new| Arc::ptr_eq(old, new)));
            for pool in gone.flat_map(|old| old.service.pools()).chain(current.pools()) {
                pool.close_idle();
            }
        }
        tasks.shutdown().await;
    }
}

/// Spawns an eviction task for each pool of a service and of its backends.
fn evict_idle(service: &Service, tasks: &mut JoinSet<()>) {
    for backend in service.backends() {
        evict_idle(&backend.service, tasks);
    }
    // Listeners may share a pool; a second eviction task is harmless.
    for pool in service.pools() {
        let pool = pool.clone();
        tasks.spawn(async move { pool.evict_idle().await });
    }
    match &service.target {
        Target::HttpStreams(clients) => {
            let clients = clients.clone();
            tasks.spawn(async move { clients.pools.evict_idle().await });
        }
        Target::HttpPorts(ports) => {
            let ports = ports.clone();
            tasks.spawn(async move { ports.pools.evict_idle().await });
        }
        Target::HttpVirtual(aging) => {
            let aging = aging.clone();
            tasks.spawn(async move { aging.pools.evict_idle().await });
        }
        _ => {}
    }
}
