//! One tunnel or lane: handshake, listener registration, accepting streams, and graceful close.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::control::{ControlReceiver, ControlSender};
use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::lifecycle::RESUME_TIMEOUT;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::liveness::state::{CloseReason, Role};
use piko_tunnel::resume::ResumeHandle;
use piko_tunnel::resume::handshake::Greeting;
use piko_tunnel::session::agent::AgentSession;
use piko_tunnel::{SessionError, Settings};
use piko_wire::NodeId;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::accept::{Streams, spawn};
use super::control::{Control, SupervisorChannels};
use super::notice::Notice;
use super::plan::RESUME_HEAD_START;
use super::register;
use super::registrations::Registrations;
use super::resume::Resumer;
use super::services::Services;
use crate::dial::cluster::Cluster;
use crate::dial::connections::{Permit, Session};
use crate::dial::search::Parking;
use crate::dial::{Bundle, LaneKind, NodeConnection, Purpose};
use crate::error::AgentError;
use crate::registry::{Follower, Registry};
use crate::serve::health::UnhealthyEndpoints;

/// The capacity of the channel for a resumer's notices.
const MAX_NOTICES: usize = 8;

/// How long a dial waits for a permit before the supervisor decides whether to free one.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a new tunnel may go. See [`Cluster::search`].
#[derive(Default)]
pub(crate) struct Placement {
    /// The nodes that the tunnel must not go to.
    pub(crate) known: Vec<NodeId>,
    pub(crate) parking: Parking,
    /// The working tunnels. The search ends early if one of them goes down.
    pub(crate) tunnels: Vec<Arc<Line>>,
}

/// The result of a dial.
pub(crate) enum DialResult {
    Tunnel(Box<Tunnel>),
    /// The agent already has a tunnel to that node.
    Known,
    /// `connect.max_connections` allows no further connection.
    AtLimit,
}

/// A tunnel with all listeners registered, or an extra lane of one.
pub(crate) struct Tunnel {
    pub(crate) node_id: NodeId,
    /// The address of the node, or of the load balancer or proxy in front of it.
    pub(crate) addr: SocketAddr,
    /// The bundle that lanes join, or `None` if the node does not support lanes.
    pub(crate) bundle: Option<Bundle>,
    /// The size of the cluster, if the node reports it.
    pub(crate) nodes: Option<usize>,
    session: AgentSession<BoxIo>,
    sender: ControlSender,
    receiver: ControlReceiver,
    pub(crate) streams: Streams,
    pub(crate) registrations: Registrations,
    /// The task that resumes the tunnel, or `None` if one of the ends does not support resumption.
    resumer: Option<AbortOnDropHandle<()>>,
    resumer_notices: mpsc::Receiver<Notice>,
    /// The entry among the agent's connections. It is declared last, so that its permit outlives the connection.
    entry: Arc<Session>,
}

impl Tunnel {
    /// Dials a node, performs the handshake and registers every listener, unless the node is in `known`.
    pub(crate) async fn open(
        cluster: Arc<Cluster>,
        settings: Settings,
        mut listeners: Follower,
        streams: Streams,
        Placement { known, parking, tunnels }: Placement,
    ) -> Result<DialResult, AgentError> {
        let Ok(permit) = timeout(PERMIT_TIMEOUT, cluster.connections.acquire()).await else {
            return Ok(DialResult::AtLimit);
        };
        // Listeners added during the dial are registered later, since they may need a newer token than the handshake's.
        listeners.update();
        let purpose = Purpose::Tunnel { known };
        let Some((connection, greeting)) = cluster.search(&purpose, parking, &tunnels).await? else {
            return Ok(DialResult::Known);
        };
        // Older nodes ignore the list of known nodes.
        if matches!(&purpose, Purpose::Tunnel { known } if known.contains(&connection.node_id)) {
            return Ok(DialResult::Known);
        }

        let streams = streams.of_tunnel(connection.traces);
        let round_trip = connection.round_trip;
        let mut tunnel =
            Tunnel::begin(&cluster, (connection, greeting), &settings, streams, listeners, None, permit)
                .await?;
        tunnel.registrations.dialed_host = cluster.plain_host();
        tunnel.register(round_trip).await?;
        Ok(DialResult::Tunnel(Box::new(tunnel)))
    }

    /// Opens an extra lane of a bundle. A lane registers no listeners. Returns `None` if it reaches the wrong node or
    /// worker.
    pub(crate) async fn lane(
        cluster: Arc<Cluster>,
        settings: Settings,
        streams: Streams,
        (bundle, tunnel): (Bundle, Arc<Line>),
        kind: LaneKind,
        permit: Permit,
        parking: Parking,
    ) -> Result<Option<Tunnel>, AgentError> {
        let Some(dialed) =
            cluster.search(&Purpose::Lane(bundle, kind), parking, std::slice::from_ref(&tunnel)).await?
        else {
            return Ok(None);
        };
        let listeners = Registry::default().follow();
        Tunnel::begin(&cluster, dialed, &settings, streams.of_lane(), listeners, Some(tunnel), permit)
            .await
            .map(Some)
    }

    /// Performs the HTTP/2 handshake. For a lane, `tunnel` is the line of its tunnel.
    async fn begin(
        cluster: &Arc<Cluster>,
        (connection, greeting): (NodeConnection, Option<Greeting>),
        settings: &Settings,
        streams: Streams,
        listeners: Follower,
        tunnel: Option<Arc<Line>>,
        permit: Permit,
    ) -> Result<Tunnel, AgentError> {
        let NodeConnection { io, node_id, addr, bundle, nodes, node_version, .. } = connection;
        let (io, resumption) = match greeting {
            Some(Greeting::Ticket(ticket)) => {
                let (io, handle) = ResumeHandle::wrap(io, settings);
                (io, Some((ticket, handle)))
            }
            _ => (io, None),
        };

        let (mut session, control) = AgentSession::handshake(io, settings).await?;
        session.join(&streams.siblings);
        let entry = cluster.connections.add(Session {
            line: session.line().clone(),
            tunnel,
            bytes_read: session.watch_streams(),
            delivery: session.delivery(),
            _permit: permit,
        });

        let (notices, resumer_notices) = mpsc::channel(MAX_NOTICES);
        let mut resumer = None;
        if let Some((ticket, handle)) = resumption {
            session.resumable(&handle, settings);
            let task =
                Resumer { cluster: cluster.clone(), session: entry.clone(), ticket, handle, addr, notices };
            resumer = Some(task.spawn(settings));
        }
        let (sender, receiver) = control.split();

        let mut registrations = Registrations::new(node_id.clone(), listeners);
        registrations.are_streams_tagged = node_version
            .is_some_and(|version| !["0.1.", "0.2.", "0.3."].iter().any(|old| version.starts_with(old)));
        Ok(Tunnel {
            node_id,
            addr,
            bundle,
            nodes,
            session,
            sender,
            receiver,
            streams,
            registrations,
            resumer,
            resumer_notices,
            entry,
        })
    }

    pub(crate) fn is_resumable(&self) -> bool {
        self.resumer.is_some()
    }

    /// Returns a handle to the tunnel's PING round-trip time.
    pub(crate) fn round_trip(&self) -> RoundTrip {
        self.session.round_trip()
    }

    pub(crate) fn line(&self) -> Arc<Line> {
        self.entry.line.clone()
    }

    /// Registers the listeners of a new tunnel. `round_trip` is that of its handshake.
    async fn register(&mut self, round_trip: Duration) -> Result<(), AgentError> {
        let Tunnel { session, sender, receiver, streams, registrations, .. } = self;
        let services = &registrations.services.clone();
        // The control stream makes progress only while the session is polled. The node may also send requests for
        // listeners that are already registered. Those wait until it has confirmed every policy.
        let has_policy = registrations.listeners.known().any(|entry| entry.service.policy.is_some());
        let mut held = Vec::new();
        let line = session.line().clone();
        // No replacement is dialed during registration, so a suspended tunnel gets only a short time to be resumed.
        let lost = stays_suspended(&line, RESUME_HEAD_START + 5 * round_trip);
        tokio::select! {
            () = lost => return Err(SessionError::Closed.into()),
            done = register::listen(registrations, (sender, receiver)) => done?,
            ended = async {
                if has_policy {
                    register::hold_streams(session, &mut held).await
                } else {
                    accept_all(session, services, streams).await
                }
            } => return Err(ended.into()),
        }

        for incoming in held {
            spawn(incoming, services, streams);
        }
        Ok(())
    }

    /// Serves streams until the tunnel ends. The supervisor retires or drains it by advancing its role.
    pub(crate) async fn serve(self, mut supervisor: SupervisorChannels) -> SessionError {
        let line = self.line();
        let services = self.registrations.services.clone();
        let is_resumable = self.is_resumable();
        let Tunnel { mut session, sender, receiver, streams, registrations, resumer_notices, .. } = self;
        line.advance(Role::Serving);
        // A node assumes every listener is healthy, so report the current state first.
        supervisor.unhealthy.mark_changed();
        let mut control = Control {
            line: &line,
            changes: line.changes(),
            streams: &streams,
            received: VecDeque::new(),
            reported: UnhealthyEndpoints::new(),
            resumer: resumer_notices,
            sender,
            receiver,
            registrations,
            supervisor,
            ports_close_at: None,
        };
        tokio::select! {
            ended = accept_all(&mut session, &services, &streams) => return ended,
            served = control.run() => if let Err(error) = served { return error },
        }

        // The tunnel is finishing. The control loop keeps running, to report to the supervisor.
        control.sender.finish();
        let report = async {
            let ended = control.run().await;
            debug!(?ended, "control stream ended");
            std::future::pending().await
        };
        tokio::select! {
            ended = finish(&mut session, &services, &streams, is_resumable) => ended,
            never = report => never,
        }
    }

    /// Serves a lane until it ends. It finishes with its `tunnel`, or when the node ends its control stream.
    pub(crate) async fn serve_lane(mut self, services: Services, tunnel: Arc<Line>) -> SessionError {
        let line = self.line();
        let is_resumable = self.is_resumable();
        line.advance(Role::Serving);
        tokio::select! {
            ended = accept_all(&mut self.session, &services, &self.streams) => return ended,
            () = async { while let Ok(Some(_)) = self.receiver.recv().await {} } => {}
            () = tunnel.until_role(Role::Finishing) => {}
            () = line.until_role(Role::Finishing) => {}
        }
        line.advance(Role::Finishing);
        self.sender.finish();
        self.streams.end_flows.cancel();
        finish(&mut self.session, &services, &self.streams, is_resumable).await
    }
}

/// Sends GOAWAY, and lets the open streams finish.
async fn finish(
    session: &mut AgentSession<BoxIo>,
    services: &Services,
    streams: &Streams,
    is_resumable: bool,
) -> SessionError {
    session.graceful_shutdown();
    let line = session.line().clone();
    // What a finished stream has sent may still be in the replay buffer, so a shutdown allows time to resume.
    let linger =
        if is_resumable && session.delivery().is_pending() { RESUME_TIMEOUT } else { Duration::ZERO };
    let unused = async {
        let tracker = if is_resumable { &streams.tasks } else { &streams.open };
        tracker.wait().await;
        stays_suspended(&line, linger).await;
    };
    tokio::select! {
        ended = accept_all(session, services, streams) => {
            if matches!(ended, SessionError::Closed) && streams.open.is_empty() {
                line.close(CloseReason::Finished);
            }
            ended
        }
        () = unused => {
            line.close(CloseReason::Unused);
            SessionError::Closed
        }
    }
}

/// Waits until a suspension has lasted this long.
async fn stays_suspended(line: &Line, duration: Duration) {
    loop {
        line.until_suspended().await;
        if timeout(duration, line.until_resumed()).await.is_err() {
            return;
        }
    }
}

/// Spawns a task per stream until the tunnel ends. Cancel safe. The session's poll budget keeps this from starving
/// other tasks.
async fn accept_all(
    session: &mut AgentSession<BoxIo>,
    services: &Services,
    streams: &Streams,
) -> SessionError {
    loop {
        match session.accept().await {
            Some(Ok(incoming)) => spawn(incoming, services, streams),
            Some(Err(e)) => return e,
            None => return SessionError::Closed,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use piko_tunnel::control::Message;
    use piko_tunnel::session::node;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::config::{AgentConfig, ListenerConfig, Protocol};
    use crate::tunnel::renewal::Renewal;

    /// The messages exceed the control stream's window, so sending them depends on window updates.
    #[tokio::test]
    async fn draining_tunnel_unregisters_every_listener() {
        const LISTENERS: u64 = 20_000;
        let settings = Settings::from(&piko_tunnel::TunnelConfig::default());
        let (agent, node) = tokio::io::duplex(1 << 20);
        // These are more listeners than one configuration may have.
        let resolved = (0..LISTENERS).flat_map(|i| {
            let listeners = vec![ListenerConfig::new(format!("e{i}"), "1", Protocol::Tcp)];
            AgentConfig { listeners, ..AgentConfig::default() }.resolve_all().unwrap()
        });
        let services = crate::tests::factory().all(&resolved.collect::<Vec<_>>()).unwrap();
        let mut listeners = Registry::new(services).follow();
        listeners.update();
        let agent = Box::new(agent) as BoxIo;
        let _agent = AbortOnDropHandle::new(tokio::spawn({
            let settings = settings.clone();
            async move {
                let (session, control) = AgentSession::handshake(agent, &settings).await.unwrap();
                let (sender, receiver) = control.split();
                let tunnel = Tunnel {
                    node_id: "node".parse().unwrap(),
                    addr: ([127, 0, 0, 1], 1).into(),
                    bundle: None,
                    nodes: None,
                    resumer: None,
                    resumer_notices: mpsc::channel(1).1,
                    entry: Arc::new(Session {
                        line: session.line().clone(),
                        tunnel: None,
                        bytes_read: session.watch_streams(),
                        delivery: session.delivery(),
                        _permit: Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap(),
                    }),
                    session,
                    sender,
                    receiver,
                    streams: Streams::new(None),
                    registrations: Registrations::new("node".parse().unwrap(), listeners),
                };
                tunnel.line().advance(Role::Finishing);
                let notices = mpsc::channel(1).0;
                let grants = mpsc::channel(1).0;
                let unhealthy = tokio::sync::watch::channel(Default::default()).1;
                tunnel
                    .serve(SupervisorChannels {
                        id: 1,
                        notices,
                        grants,
                        unhealthy,
                        renewal: Renewal::new(None),
                    })
                    .await
            }
        }));
        let (_opener, driver, mut control) = node::handshake(node, &settings).await.unwrap();
        let _driver = AbortOnDropHandle::new(tokio::spawn(driver.run()));
        for id in 0..LISTENERS {
            let message = within("the next Unlisten", control.recv()).await.unwrap();
            assert_eq!(message, Some(Message::Unlisten { id }));
        }
        assert_eq!(within("the end of the control stream", control.recv()).await.unwrap(), None);
    }
}
