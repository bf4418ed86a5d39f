//! The supervisor, which opens and closes tunnels as the [`Plan`] directs until shutdown.

use std::collections::HashMap;
use std::sync::Arc;

use piko_tunnel::SessionError;
use piko_wire::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::agent::{Agent, Event, report_dial_failure};
use crate::dial::Bundle;
use crate::error::AgentError;
use crate::serve::health::UnhealthyEndpoints;
use crate::threads::{ThreadSlot, Threads};
use crate::tunnel::lanes::Lanes;
use crate::tunnel::plan::{Next, Plan};
use crate::tunnel::renewal::Renewal;
use crate::tunnel::session::{DialResult, Granted, SupervisorChannels, Tunnel};

/// Capacity of the channel for drain requests. Each tunnel sends at most one.
const MAX_DRAINS: usize = 16;

/// Capacity of the channel for listeners that are registered on a retry.
const MAX_GRANTS: usize = 16;

/// The tasks of the tunnels and of their lanes.
type Serving = JoinSet<SessionError>;
/// By tunnel ID. Canceling a token closes that tunnel gracefully.
type DrainTokens = HashMap<u64, CancellationToken>;

/// Maintains the wanted number of tunnels, starting from an open one, until `shutdown`. Returns the tunnels that remain
/// to be drained.
pub(crate) async fn run(
    agent: &Agent,
    threads: Arc<Threads>,
    (first, slot): (Tunnel, ThreadSlot),
    unhealthy: watch::Receiver<UnhealthyEndpoints>,
    on_event: &impl Fn(Event),
    shutdown: CancellationToken,
) -> (Serving, DrainTokens) {
    let (drains, drained) = mpsc::channel(MAX_DRAINS);
    let (grants, granted) = mpsc::channel(MAX_GRANTS);
    let mut running = Supervisor {
        agent,
        threads,
        plan: Plan::new(agent.tunnels, Instant::now()),
        serving: JoinSet::new(),
        ids: HashMap::new(),
        drain_tokens: HashMap::new(),
        drains,
        grants,
        unhealthy,
        on_event,
    };
    running.opened(first, slot);
    running.until(shutdown, drained, granted).await;
    (running.serving, running.drain_tokens)
}

struct Supervisor<'a, T> {
    agent: &'a Agent,
    threads: Arc<Threads>,
    plan: Plan,
    serving: Serving,
    /// The tunnel ID, node and bundle of each tunnel task.
    ids: HashMap<task::Id, (u64, NodeId, Option<Bundle>)>,
    drain_tokens: DrainTokens,
    /// Carries the IDs of tunnels that their nodes asked to drain.
    drains: mpsc::Sender<u64>,
    grants: mpsc::Sender<Granted>,
    unhealthy: watch::Receiver<UnhealthyEndpoints>,
    on_event: &'a T,
}

impl<T: Fn(Event)> Supervisor<'_, T> {
    /// Executes the plan until `shutdown`.
    async fn until(
        &mut self,
        shutdown: CancellationToken,
        mut drained: mpsc::Receiver<u64>,
        mut granted: mpsc::Receiver<Granted>,
    ) {
        let agent = self.agent;
        let mut dial = None;
        loop {
            let until = match self.plan.next(Instant::now()) {
                Next::Dial => {
                    dial = Some(Box::pin(agent.open(self.threads.first(), self.plan.nodes(Instant::now()))));
                    continue;
                }
                Next::Close(id) => {
                    if let Some(drain) = self.drain_tokens.remove(&id) {
                        drain.cancel();
                    }
                    // It still finishes its streams, but no longer counts for readiness.
                    agent.metrics.closed(id);
                    if !self.plan.is_serving() {
                        (self.on_event)(Event::Disconnected { reason: "the node is draining".to_owned() });
                    }
                    continue;
                }
                Next::ReportDegraded => {
                    let (open, wanted) = (self.plan.open(), agent.tunnels);
                    info!(open, wanted, "fewer tunnels than wanted: no other node found; will keep trying");
                    continue;
                }
                Next::Wait(until) => until,
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(ended) = self.serving.join_next_with_id() => self.ended(ended),
                Some(id) = drained.recv() => self.plan.drain(id, Instant::now()),
                Some((node_id, public)) = granted.recv() => (self.on_event)(Event::Connected { node_id, public }),
                opened = async { dial.as_mut().expect("polled only while a dial is in progress").await },
                    if dial.is_some() =>
                {
                    dial = None;
                    self.dialed(opened);
                }
                () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {}
            }
        }
    }

    fn dialed(&mut self, opened: Result<(DialResult, ThreadSlot), AgentError>) {
        match opened {
            Ok((DialResult::Tunnel(tunnel), slot)) => self.opened(*tunnel, slot),
            Ok((DialResult::Known, _)) => drop(self.plan.dial_failed(Instant::now())),
            Err(e) => {
                let (attempts, pause) = self.plan.dial_failed(Instant::now());
                report_dial_failure(&e, attempts, pause, self.on_event);
            }
        }
    }

    /// Serves a tunnel whose listeners are registered.
    fn opened(&mut self, tunnel: Tunnel, slot: ThreadSlot) {
        let agent = self.agent;
        let (node_id, public) = (tunnel.node_id.clone(), tunnel.registrations.public.clone());
        // Drop the tunnel if its node was excluded during the dial.
        let Some(id) = self.plan.opened(&node_id, Instant::now()) else { return };
        let listeners = public.values().filter(|public| public.refused.is_none()).count();
        info!(node.id = %node_id, listeners, "connected");
        agent.metrics.opened(id, &node_id, tunnel.round_trip());
        let (drain, services) = (CancellationToken::new(), tunnel.registrations.services.clone());
        self.drain_tokens.insert(id, drain.clone());
        if let Some(bundle) = tunnel.bundle.clone() {
            let lanes = Lanes {
                cluster: agent.cluster.clone(),
                settings: agent.settings.clone(),
                services: services.clone(),
                streams: agent.streams.clone(),
                threads: self.threads.clone(),
                drain: drain.clone(),
            };
            self.serving.spawn(lanes.run(bundle));
        }
        let renewal = Renewal::new(agent.cluster.renewable_token());
        let channels = SupervisorChannels {
            id,
            drains: self.drains.clone(),
            grants: self.grants.clone(),
            unhealthy: self.unhealthy.clone(),
            renewal,
        };
        let bundle = tunnel.bundle.clone();
        let serving = tunnel.serve(services, Some(channels), drain);
        self.ids.insert(slot.spawn(&mut self.serving, serving).id(), (id, node_id.clone(), bundle));
        self.count();
        (self.on_event)(Event::Connected { node_id, public });
    }

    fn ended(&mut self, ended: Result<(task::Id, SessionError), task::JoinError>) {
        let (task, reason) = match ended {
            Ok((task, reason)) => (task, reason.to_string()),
            Err(e) => (e.id(), e.to_string()),
        };
        // Lane tasks have no entry.
        let Some((id, node_id, bundle)) = self.ids.remove(&task) else { return };
        let alone = self.plan.ended(id, Instant::now());
        self.agent.metrics.closed(id);
        if let Some(drain) = self.drain_tokens.remove(&id) {
            // Close its lanes too.
            drain.cancel();
            if let Some(bundle) = &bundle {
                self.agent.cluster.lost.add(&node_id, bundle);
            }
            warn!(node.id = %node_id, reason, "disconnected");
        }
        self.count();
        if alone {
            (self.on_event)(Event::Disconnected { reason });
        }
    }

    fn count(&self) {
        let open = self.ids.len() as i64;
        self.agent.metrics.tunnels.set(open);
        self.agent.metrics.connected.set(open.min(1));
    }
}
