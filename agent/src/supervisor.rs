//! The supervisor, which opens and closes tunnels as the [`Plan`] directs until shutdown.

use std::collections::HashMap;
use std::sync::Arc;

use piko_tunnel::SessionError;
use piko_tunnel::handshake::DRAINING;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::liveness::state::{CloseReason, Link, Role};
use piko_wire::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::agent::{Agent, Event, report_dial_failure};
use crate::dial::Bundle;
use crate::dial::connections::Session;
use crate::dial::network::{NetworkWatch, probe};
use crate::dial::search::Parking;
use crate::error::AgentError;
use crate::serve::health::UnhealthyEndpoints;
use crate::threads::{ThreadSlot, Threads};
use crate::tunnel::control::SupervisorChannels;
use crate::tunnel::lanes::Lanes;
use crate::tunnel::notice::{Granted, Notice};
use crate::tunnel::plan::{Next, Plan, Resumption};
use crate::tunnel::renewal::Renewal;
use crate::tunnel::resume::Verdict;
use crate::tunnel::session::{DialResult, Placement, Tunnel};

/// The capacity of the channel for the tunnels' notices.
const MAX_NOTICES: usize = 16;

/// The capacity of the channel for listeners that are registered on a retry.
const MAX_GRANTS: usize = 16;

/// The tasks of the tunnels and of their lanes.
type Serving = JoinSet<SessionError>;

/// Maintains the wanted number of tunnels, starting from an open one, until `shutdown`. Returns their tasks, which are
/// then finishing.
pub(crate) async fn run(
    agent: &Agent,
    threads: Arc<Threads>,
    (first, slot): (Tunnel, ThreadSlot),
    unhealthy: watch::Receiver<UnhealthyEndpoints>,
    on_event: &impl Fn(Event),
    shutdown: CancellationToken,
) -> Serving {
    let (notices, noticed) = mpsc::channel(MAX_NOTICES);
    let (grants, granted) = mpsc::channel(MAX_GRANTS);
    let mut supervisor = Supervisor {
        agent,
        threads,
        plan: Plan::new(agent.tunnels, Instant::now()),
        node_stops_at: Instant::now(),
        has_reported_restart: false,
        network: NetworkWatch::new(),
        serving: JoinSet::new(),
        tunnels: HashMap::new(),
        notices,
        grants,
        unhealthy,
        on_event,
    };

    supervisor.opened(first, slot);
    supervisor.run_until(shutdown, noticed, granted).await;

    for tunnel in supervisor.tunnels.values() {
        tunnel.line.advance(Role::Finishing);
    }
    supervisor.serving
}

/// A tunnel whose task has not ended.
struct Running {
    task: task::Id,
    node_id: NodeId,
    bundle: Option<Bundle>,
    line: Arc<Line>,
    is_resumable: bool,
    round_trip: RoundTrip,
    /// The number of bulk lanes that the node wants, for the task that opens them.
    bulk_lanes: watch::Sender<usize>,
}

/// The owner of an agent's tunnels. It reports their events to the plan, and carries out the plan's decisions.
struct Supervisor<'a, T> {
    agent: &'a Agent,
    threads: Arc<Threads>,
    plan: Plan,
    /// The latest time at which a node that has announced its shutdown stops. Until then, refusals may come from a load
    /// balancer without nodes, and the open streams must finish.
    node_stops_at: Instant,
    /// Whether a node's restart has been reported. The next tunnel clears this.
    has_reported_restart: bool,
    network: NetworkWatch,
    serving: Serving,
    /// The tunnels, by their IDs in the plan.
    tunnels: HashMap<u64, Running>,
    notices: mpsc::Sender<(u64, Notice)>,
    grants: mpsc::Sender<Granted>,
    unhealthy: watch::Receiver<UnhealthyEndpoints>,
    on_event: &'a T,
}

impl<T: Fn(Event)> Supervisor<'_, T> {
    /// Executes the plan until `shutdown`.
    async fn run_until(
        &mut self,
        shutdown: CancellationToken,
        mut noticed: mpsc::Receiver<(u64, Notice)>,
        mut granted: mpsc::Receiver<Granted>,
    ) {
        let agent = self.agent;
        let mut dial = None;
        loop {
            let until = loop {
                match self.plan.next(Instant::now()) {
                    Next::Dial => {
                        let placement = self.placement();
                        dial = Some(Box::pin(agent.open(self.threads.first(), placement)));
                    }
                    Next::Close(id) => self.close(id),
                    Next::Retire(id) => self.retire(id),
                    Next::Abort(id) => self.abort(id),
                    Next::ReportDegraded => self.report_degraded(),
                    Next::Wait(until) => break until,
                }
            };

            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(ended) = self.serving.join_next_with_id() => self.ended(ended),
                Some((id, notice)) = noticed.recv() => self.noticed(id, notice),
                change = self.network.changed() => {
                    info!(change, "network changed: checking the tunnels");
                    for tunnel in self.tunnels.values() {
                        probe(&tunnel.line);
                    }
                    agent.cluster.path_changes.send_replace(());
                    dial = None;
                    self.plan.network_changed(Instant::now());
                }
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

    /// Returns where the next tunnel may go.
    fn placement(&self) -> Placement {
        let known = self.plan.nodes(Instant::now());
        let lines = self.tunnels.values().map(|tunnel| tunnel.line.clone());
        let tunnels = lines.filter(|line| line.accepts()).collect();
        let parking = if self.plan.parks(&known) { Parking::Allowed } else { Parking::Off };
        Placement { known, parking, tunnels }
    }

    /// Closes a draining tunnel gracefully.
    fn close(&mut self, id: u64) {
        if let Some(tunnel) = self.tunnels.get(&id) {
            tunnel.line.advance(Role::Finishing);
        }
        // The tunnel still finishes its streams, but no longer counts for readiness.
        self.agent.metrics.closed(id);

        if self.plan.is_serving() {
            return;
        }
        if self.plan.expects_restart(Instant::now()) {
            self.report_restart();
        } else {
            (self.on_event)(Event::Disconnected { reason: "the node is draining".to_owned() });
        }
    }

    /// Makes a replaced tunnel unregister its listeners, and close after its last stream.
    fn retire(&self, id: u64) {
        if let Some(tunnel) = self.tunnels.get(&id) {
            tunnel.line.advance(Role::Retired);
        }
        self.agent.metrics.closed(id);
    }

    /// Closes a replaced tunnel and its lanes at once.
    fn abort(&self, id: u64) {
        if let Some(tunnel) = self.tunnels.get(&id) {
            self.agent.cluster.connections.abort(&tunnel.line, CloseReason::TooManyReplaced);
        }
    }

    /// Logs why the agent has fewer tunnels than it wants.
    fn report_degraded(&self) {
        let open = self.plan.open();
        let wanted = self.agent.tunnels;
        if self.plan.is_cluster_of_one() {
            debug!("keeping one tunnel, because the cluster has one node");
        } else if self.agent.cluster.connections.spare().is_none() {
            warn!(open, wanted, "fewer tunnels than wanted: connect.max_connections is reached");
        } else {
            let hint = self
                .plan
                .has_other_node(open)
                .then_some("the cluster has more nodes; run `piko doctor agent`");
            info!(open, wanted, hint, "fewer tunnels than wanted: no other node found; will keep trying");
        }
    }

    /// Handles a notice from the tunnel with this ID.
    fn noticed(&mut self, id: u64, notice: Notice) {
        let Some(Running { node_id, bundle, round_trip, bulk_lanes, line, is_resumable, .. }) =
            self.tunnels.get(&id)
        else {
            return;
        };
        let Agent { cluster, metrics, .. } = self.agent;
        let now = Instant::now();

        match notice {
            Notice::Drain(grace) => {
                self.node_stops_at = self.node_stops_at.max(now.checked_add(grace).unwrap_or(now));
                self.plan.drain(id, grace, now);
            }
            Notice::PortsClosed => {
                metrics.closed(id);
                if self.plan.depends_on_stopping() {
                    self.report_restart();
                }
            }
            Notice::BulkLanes(count) => {
                bulk_lanes.send_replace(count);
            }
            Notice::Cluster(nodes) => self.plan.set_cluster_size(nodes, now),
            Notice::Reached(resumption) => self.plan.reached(id, resumption, now),
            Notice::Moved { may_serve } => self.plan.moved(id, may_serve, now),
            Notice::Suspended => {
                let resumption = if *is_resumable { Resumption::Pending } else { Resumption::Unsupported };
                if self.plan.suspended(id, resumption, now) {
                    let reason = if !matches!(line.link(), Link::Suspended { .. }) {
                        warn!(node.id = %node_id, reason = "connection lost; keeping its streams", "disconnected");
                        "connection lost"
                    } else {
                        warn!(node.id = %node_id, "tunnel suspended: no response; keeping its streams and dialing a replacement");
                        "the node does not respond"
                    };
                    if let Some(bundle) = bundle {
                        cluster.suspended.add(node_id, bundle);
                    }
                    metrics.closed(id);
                    if !self.plan.is_serving() {
                        (self.on_event)(Event::Disconnected { reason: reason.to_owned() });
                    }
                }
            }
            Notice::Recovered(public) => {
                info!(node.id = %node_id, "tunnel recovered");
                if let Some(bundle) = bundle {
                    cluster.suspended.remove(node_id, bundle);
                }
                if self.plan.recovered(id, now) {
                    metrics.opened(id, node_id, round_trip.clone());
                    (self.on_event)(Event::Connected { node_id: node_id.clone(), public });
                }
            }
        }
        self.update_gauges();
    }

    /// Handles the result of a dial. If a connection limit is in the way, an old connection may have to give way.
    fn dialed(&mut self, opened: Result<(DialResult, ThreadSlot), AgentError>) {
        let connections = &self.agent.cluster.connections;
        match opened {
            Ok((DialResult::Tunnel(tunnel), slot)) => self.opened(*tunnel, slot),
            Ok((DialResult::Known, _)) => {
                self.plan.dial_failed(Instant::now());
            }
            Ok((DialResult::AtLimit, _)) => {
                let is_connected = connections.any(|session| session.line.link().is_up());
                let must_evict = self.plan.at_limit(is_connected, Instant::now());
                if must_evict {
                    connections.evict(|_| true);
                }
            }
            Err(e) => {
                self.dial_failed(&e);
                let is_limited = Verdict::of(&e) == Verdict::Limited
                    && Instant::now() >= self.node_stops_at
                    && connections.is_at_peak()
                    && connections.any(Session::is_leftover);
                let must_evict = self.plan.limited(is_limited, Instant::now());
                if must_evict {
                    connections.evict(Session::is_leftover);
                }
            }
        }
    }

    /// Reports a failed dial, unless it follows from a drain or restart that a node has announced.
    fn dial_failed(&mut self, error: &AgentError) {
        let now = Instant::now();
        let had_no_other_node = self.plan.has_no_other_node();
        let (attempts, pause) = self.plan.dial_failed(now);
        let is_closed = error.code() == DRAINING
            || matches!(Verdict::of(error), Verdict::NotListening | Verdict::Limited);
        let is_announced = self.plan.depends_on_draining() || self.plan.expects_restart(now);
        if !is_closed || !is_announced {
            return report_dial_failure(error, attempts, pause, self.on_event);
        }

        debug!(%error, tries = attempts, "failed to connect while the node drains or restarts");
        if self.plan.depends_on_draining()
            && self.plan.has_no_other_node()
            && !had_no_other_node
            && now >= self.node_stops_at
        {
            warn!(%error, "keeping the tunnel to a drained node, because connect.url leads to no other node");
        }
    }

    /// Reports that the node is restarting, once per outage.
    fn report_restart(&mut self) {
        if self.has_reported_restart {
            return;
        }
        self.has_reported_restart = true;
        let reason = "the node is restarting or has stopped";
        info!("{reason}; reconnecting");
        (self.on_event)(Event::Disconnected { reason: reason.to_owned() });
    }

    /// Serves a tunnel whose listeners are registered.
    fn opened(&mut self, tunnel: Tunnel, slot: ThreadSlot) {
        let agent = self.agent;
        let node_id = tunnel.node_id.clone();
        let public = tunnel.registrations.public.clone();
        // Drop the tunnel if its node was excluded during the dial.
        let Some(id) = self.plan.opened(&node_id, Instant::now()) else { return };
        if let Some(nodes) = tunnel.nodes {
            self.plan.set_cluster_size(nodes, Instant::now());
        }
        self.has_reported_restart = false;
        self.network.add(tunnel.addr);
        if self.tunnels.values().any(|tunnel| tunnel.line.is_suspended()) {
            agent.cluster.path_changes.send_replace(());
        }

        let listeners = public.values().filter(|public| public.refused.is_none()).count();
        info!(node.id = %node_id, listeners, "connected");
        let line = tunnel.line();
        let round_trip = tunnel.round_trip();
        agent.metrics.connects.inc();
        agent.metrics.opened(id, &node_id, round_trip.clone());

        let (bulk_lanes, wanted) = watch::channel(0);
        if let Some(bundle) = tunnel.bundle.clone() {
            let lanes = Lanes {
                cluster: agent.cluster.clone(),
                settings: agent.settings.clone(),
                services: tunnel.registrations.services.clone(),
                streams: tunnel.streams.clone(),
                threads: self.threads.clone(),
                tunnel: line.clone(),
            };
            self.serving.spawn(lanes.run(bundle, wanted));
        }

        let renewal = Renewal::new(agent.cluster.renewable_token());
        let channels = SupervisorChannels {
            id,
            notices: self.notices.clone(),
            grants: self.grants.clone(),
            unhealthy: self.unhealthy.clone(),
            renewal,
        };
        let bundle = tunnel.bundle.clone();
        let is_resumable = tunnel.is_resumable();
        let serving = tunnel.serve(channels);
        let task = slot.spawn(&mut self.serving, serving).id();
        self.tunnels.insert(
            id,
            Running { task, node_id: node_id.clone(), bundle, line, is_resumable, round_trip, bulk_lanes },
        );
        self.update_gauges();
        (self.on_event)(Event::Connected { node_id, public });
    }

    /// Handles the end of a task in `serving`.
    fn ended(&mut self, ended: Result<(task::Id, SessionError), task::JoinError>) {
        let task = ended.as_ref().map_or_else(task::JoinError::id, |(task, _)| *task);
        // Lane tasks have no entry.
        let running = self.tunnels.extract_if(|_, tunnel| tunnel.task == task).next();
        let Some((id, Running { node_id, bundle, line, .. })) = running else { return };
        let reason = ended.map_or_else(|error| error.to_string(), |(_, error)| line.reason(&error));

        let was_last = self.plan.ended(id, Instant::now());
        self.agent.metrics.closed(id);
        let has_finished = line.link() == Link::Closed(CloseReason::Finished);
        if let Some(bundle) = bundle
            && !has_finished
        {
            self.agent.cluster.lost.add(&node_id, &bundle);
        }

        let is_restart = self.plan.expects_restart(Instant::now());
        if is_restart {
            debug!(node.id = %node_id, reason, "disconnected");
        } else if line.role() >= Role::Retired {
            info!(node.id = %node_id, reason, "replaced tunnel closed");
        } else {
            warn!(node.id = %node_id, reason, "disconnected");
        }

        // The tunnel's lanes wait for this role before they finish.
        line.advance(Role::Finishing);
        self.update_gauges();
        if was_last && is_restart {
            self.report_restart();
        } else if was_last {
            (self.on_event)(Event::Disconnected { reason });
        }
    }

    fn update_gauges(&self) {
        let suspended = self.tunnels.values().filter(|tunnel| tunnel.line.is_suspended()).count() as i64;
        let open = self.tunnels.len() as i64 - suspended;
        self.agent.metrics.suspended.set(suspended);
        self.agent.metrics.tunnels.set(open);
        self.agent.metrics.connected.set(open.min(1));
    }
}
