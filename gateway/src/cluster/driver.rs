//! I/O loop for table replication. It feeds membership events and timeouts to `piko-cluster`, which makes all
//! decisions, and executes the resulting sends and pulls.

use std::sync::Arc;

use piko_wire::NodeId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::gossip::Gossip;
use super::table::Table;
use piko_cluster::{Action, Event, Status};

/// Maximum concurrent pulls. A skipped pull is retried after that node's next heartbeat.
const MAX_PULLS: usize = 64;

/// Runs the loop until stopped.
pub(super) async fn run(
    gossip: Arc<Gossip>,
    table: Arc<Table>,
    mut events: mpsc::UnboundedReceiver<Event>,
    stop: CancellationToken,
) {
    let mut pulls = JoinSet::new();
    loop {
        while let Some(action) = table.next_action() {
            match action {
                Action::Send(to, message) => gossip.send_message(to, &message).await,
                // Spawned, because a TCP connection to an unresponsive node would block this loop. `Port::pull` has a
                // timeout.
                Action::Pull { from, epoch, have } if pulls.len() < MAX_PULLS => {
                    let gossip = gossip.clone();
                    let table = table.clone();
                    pulls.spawn(async move {
                        if gossip.pull(from, epoch, have).await {
                            table.pulled(from, epoch);
                        }
                    });
                }
                Action::Pull { .. } => {}
                Action::StatusChanged(addr, id, status) => log_status(addr, &id, status),
                Action::DuplicateId(addr) => warn!(
                    gossip.addr = %addr,
                    "another node has the same ID, so neither forwards requests to the other; make cluster.node_id \
                     unique, or leave it unset"
                ),
                Action::NewEpoch => {
                    warn!(
                        "other nodes know a later start time for this address: the clock was set back, or another node \
                         has the same cluster.gossip.advertise_addr"
                    );
                    gossip.announce_epoch().await;
                }
            }
        }
        tokio::select! {
            event = events.recv() => match event {
                Some(event) => table.handle_event(event),
                None => return,
            },
            () = table.woken() => {}
            () = sleep_until(table.due()) => table.handle_timeout(),
            Some(_) = pulls.join_next() => {}
            () = stop.cancelled() => return,
        }
    }
}

fn log_status(addr: std::net::SocketAddr, id: &NodeId, status: Status) {
    info!(node.id = %id, gossip.addr = %addr, "node is {}", status.as_str());
}
