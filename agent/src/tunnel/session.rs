//! The lifecycle of one tunnel: handshake, listener registration, accepting streams, and graceful close.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::resume::ResumeHandle;
use piko_tunnel::resume::handshake::Greeting;
use piko_tunnel::session::agent::AgentSession;
use piko_tunnel::{SessionError, Settings};
use piko_wire::NodeId;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::accept::{Streams, spawn};
use super::plan::RESUME_HEAD_START;
use super::register;
use super::registrations::Registrations;
use super::renewal::Renewal;
use super::resume::Resumer;
use super::services::Services;
use crate::dial::cluster::Cluster;
use crate::dial::{Bundle, LaneKind, NodeConnection, Purpose};
use crate::error::{AgentError, DialError};
use crate::public_url::Public;
use crate::registry::{Follower, Registry};
use crate::serve::health::UnhealthyEndpoints;

/// How often a tunnel that is on its way out checks for open streams.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The result of a dial.
pub(crate) enum DialResult {
    Tunnel(Box<Tunnel>),
    /// The agent already has a tunnel to that node.
    Known,
}

/// A node, and where it makes each endpoint reachable.
pub(crate) type Granted = (NodeId, BTreeMap<String, Public>);

/// What a tunnel reports to the supervisor.
pub(crate) enum Notice {
    /// Its node asks it to close.
    Drain,
    /// Its node wants this many bulk lanes.
    BulkLanes(usize),
    /// The cluster now has this many nodes.
    Cluster(usize),
    Suspended,
    /// It was resumed through another node, or from a new address.
    Replace,
    /// It responds again, with these endpoints.
    Recovered(BTreeMap<String, Public>),
}

/// The channels between a tunnel and the supervisor.
pub(crate) struct SupervisorChannels {
    pub(crate) id: u64,
    pub(crate) notices: mpsc::Sender<(u64, Notice)>,
    /// Canceled when another tunnel has taken over. Unlike a draining tunnel, this one still renews its token.
    pub(crate) retire: CancellationToken,
    /// Receives the new state when a refused listener is registered after all, or one loses its hosts or port.
    pub(crate) grants: mpsc::Sender<Granted>,
    pub(crate) unhealthy: watch::Receiver<UnhealthyEndpoints>,
    pub(crate) renewal: Renewal,
}

/// A tunnel with all listeners registered, or an extra lane of one.
pub(crate) struct Tunnel {
    pub(crate) node_id: NodeId,
    /// The address of the node, or of the load balancer or proxy in front of it.
    pub(crate) addr: SocketAddr,
    /// Needed to open lanes. `None` if the node does not support them.
    pub(crate) bundle: Option<Bundle>,
    /// The size of the cluster, if the node reports it.
    pub(crate) nodes: Option<usize>,
    session: AgentSession<BoxIo>,
    sender: ControlSender,
    receiver: ControlReceiver,
    streams: Streams,
    pub(crate) registrations: Registrations,
    /// `None` if an end does not support resumption.
    resumer: Option<AbortOnDropHandle<()>>,
    /// See [`Resumer::replace`].
    replace: CancellationToken,
}

impl Tunnel {
    /// Dials a node, performs the handshake and registers every listener, unless the node is in `known`.
    pub(crate) async fn open(
        cluster: Arc<Cluster>,
        settings: Settings,
        mut listeners: Follower,
        streams: Streams,
        known: Vec<NodeId>,
    ) -> Result<DialResult, AgentError> {
        // Listeners added during the dial are registered later, since they may need a newer token than the handshake's.
        listeners.update();
        let purpose = Purpose::Tunnel { known };
        let dialed = match cluster.dial_resumable(&purpose, HeaderMap::new()).await {
            Err(AgentError::Dial(DialError::Refused {
                status: StatusCode::CONFLICT, by_node: true, ..
            })) => {
                return Ok(DialResult::Known);
            }
            dialed => dialed?,
        };
        // Older nodes ignore the list of known nodes.
        if matches!(&purpose, Purpose::Tunnel { known } if known.contains(&dialed.0.node_id)) {
            return Ok(DialResult::Known);
        }
        let mut tunnel = Tunnel::begin(&cluster, dialed, &settings, streams, Some(listeners)).await?;
        tunnel.registrations.dialed_host = cluster.plain_host();
        tunnel.register().await?;
        Ok(DialResult::Tunnel(Box::new(tunnel)))
    }

    /// Opens an extra lane of a bundle. A lane registers no listeners.
    pub(crate) async fn lane(
        cluster: Arc<Cluster>,
        settings: Settings,
        streams: Streams,
        bundle: Bundle,
        kind: LaneKind,
    ) -> Result<Tunnel, AgentError> {
        let dialed = cluster.dial_resumable(&Purpose::Lane(bundle, kind), HeaderMap::new()).await?;
        Tunnel::begin(&cluster, dialed, &settings, streams, None).await
    }

    /// Performs the HTTP/2 handshake. A lane has no `listeners`.
    async fn begin(
        cluster: &Arc<Cluster>,
        (connection, greeting): (NodeConnection, Option<Greeting>),
        settings: &Settings,
        streams: Streams,
        listeners: Option<Follower>,
    ) -> Result<Tunnel, AgentError> {
        let NodeConnection { io, node_id, addr, bundle, nodes, traces, .. } = connection;
        let (io, resumption) = match greeting {
            Some(Greeting::Ticket(ticket)) => {
                let (io, handle) = ResumeHandle::wrap(io, settings);
                (io, Some((ticket, handle)))
            }
            _ => (io, None),
        };
        let (mut session, control) = AgentSession::handshake(io, settings).await?;
        session.join(&streams.siblings);
        let replace = CancellationToken::new();
        let resumer = resumption.map(|(ticket, handle)| {
            session.resumable(&handle, settings);
            let (line, bytes_read, is_lane) =
                (session.line().clone(), session.watch_streams(), listeners.is_none());
            let (cluster, replace) = (cluster.clone(), replace.clone());
            Resumer { cluster, ticket, handle, line, addr, bytes_read, is_lane, replace, attempts: 0 }
                .spawn(settings)
        });
        let (sender, receiver) = control.split();
        let listeners = listeners.unwrap_or_else(|| Registry::default().follow());
        let (streams, registrations) =
            (streams.of_tunnel(traces), Registrations::new(node_id.clone(), listeners));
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
            replace,
        })
    }

    pub(crate) fn is_resumable(&self) -> bool {
        self.resumer.is_some()
    }

    /// A handle to the tunnel's PING round-trip time.
    pub(crate) fn round_trip(&self) -> RoundTrip {
        self.session.round_trip()
    }

    pub(crate) fn line(&self) -> Arc<Line> {
        self.session.line().clone()
    }

    async fn register(&mut self) -> Result<(), AgentError> {
        let Tunnel { session, sender, receiver, streams, registrations, .. } = self;
        let services = &registrations.services.clone();
        // The control stream makes progress only while the session is polled. The node may also send requests for
        // listeners that are already registered. Those wait until it has confirmed every policy.
        let has_policy = registrations.listeners.known().any(|entry| entry.service.policy.is_some());
        let (mut held, line) = (Vec::new(), session.line().clone());
        // No replacement is dialed meanwhile, so this cannot wait long to be resumed.
        let lost = async {
            while !line.is_disconnected() {
                line.until_suspended(true).await;
                tokio::time::sleep(RESUME_HEAD_START).await;
            }
        };
        tokio::select! {
            () = lost => return Err(SessionError::Closed.into()),
            done = register::listen(registrations, (sender, receiver)) => done?,
            ended = async {
                match has_policy {
                    true => register::hold_streams(session, &mut held).await,
                    false => accept_all(session, services, streams).await,
                }
            } => return Err(ended.into()),
        }
        for incoming in held {
            spawn(incoming, services, streams);
        }
        Ok(())
    }

    /// Serves streams until the tunnel ends. `supervisor` is `None` for a lane. Once `drain` is canceled, stops
    /// accepting streams and lets the open ones finish.
    pub(crate) async fn serve(
        self,
        services: Services,
        supervisor: Option<SupervisorChannels>,
        drain: CancellationToken,
    ) -> SessionError {
        let Tunnel {
            node_id,
            mut session,
            mut sender,
            mut receiver,
            streams,
            mut registrations,
            resumer,
            replace,
            ..
        } = self;
        // What a finished stream has sent may still be in the replay buffer.
        let may_abandon = || resumer.is_none() || streams.tasks.is_closed();
        let mut is_replaced = false;
        let mut received = std::collections::VecDeque::new();
        let grants = supervisor.as_ref().map(|supervisor| supervisor.grants.clone());
        let announce = |registrations: &Registrations| {
            if let Some(grants) = &grants {
                // Only for display, so it may be dropped.
                let _ = grants.try_send((node_id.clone(), registrations.public.clone()));
            }
        };
        let (mut draining, mut control_open, mut reported) = (false, true, UnhealthyEndpoints::new());
        let (leaving, mut reports_leaving) = (streams.shutdown.leaving.child_token(), supervisor.is_some());
        let (notices, retire, mut unhealthy, mut renewal) = match supervisor {
            Some(SupervisorChannels { id, notices, retire, mut unhealthy, renewal, .. }) => {
                // A node assumes every listener is healthy, so report the current state first.
                unhealthy.mark_changed();
                (Some((id, notices)), retire, Some(unhealthy), renewal)
            }
            None => (None, CancellationToken::new(), None, Renewal::new(None)),
        };
        let notices = &notices;
        let notify = |notice| async move {
            if let Some((id, notices)) = notices {
                // Fails only during shutdown.
                let _ = notices.send((*id, notice)).await;
            }
        };
        let (line, mut suspended, mut listening) = (session.line().clone(), false, true);
        loop {
            let (mut outgoing, was_listening) = (Vec::new(), listening);
            tokio::select! {
                ended = accept_all(&mut session, &services, &streams) => return ended,
                message = register::next_message(&mut receiver, &mut received), if control_open => match message {
                    Ok(Some(Message::Drain { .. })) => notify(Notice::Drain).await,
                    Ok(Some(Message::Replaced)) => streams.shutdown.replaced.cancel(),
                    Ok(Some(Message::Renewed)) => renewal.accepted(),
                    Ok(Some(Message::BulkLanes { count })) => notify(Notice::BulkLanes(count)).await,
                    Ok(Some(Message::Cluster { nodes })) => notify(Notice::Cluster(nodes)).await,
                    Ok(Some(Message::RenewalRefused { code, message })) => renewal.refused(&code, &message),
                    Ok(Some(_)) if !listening => {}
                    Ok(Some(message)) => match (registrations.is_withdrawal(&message), registrations.on_message(message)) {
                        (_, Ok(Some((entry, is_retry)))) => {
                            if is_retry {
                                announce(&registrations);
                            }
                            // The node ignored health reports while the listener was refused.
                            let healthy = Some(!reported.contains(entry.service.endpoint.as_str()));
                            outgoing.push(Message::Health { inflight: 0, id: Some(entry.id), healthy });
                        }
                        (true, Ok(None)) => announce(&registrations),
                        (false, Ok(None)) => {}
                        (_, Err(error)) => {
                            warn!(node.id = %node_id, %error, "closing the tunnel");
                            return SessionError::Closed;
                        }
                    },
                    Ok(None) => {
                        control_open = false;
                        // The node has no more use for this lane.
                        if notices.is_none() {
                            drain.cancel();
                        }
                    }
                    Err(e) if draining => { debug!(error = %e, "control stream ended"); control_open = false }
                    Err(e) => return e,
                },
                now = changed(&mut unhealthy), if listening => {
                    outgoing = health_updates(&registrations.listeners, &reported, &now);
                    reported = now;
                }
                updates = registrations.updates(), if listening => {
                    outgoing.extend(renewal.pending().into_iter().chain(updates));
                }
                renew = renewal.next(), if !draining => outgoing.push(renew),
                () = leaving.cancelled(), if reports_leaving && listening => {
                    reports_leaving = false;
                    outgoing.push(Message::Leaving);
                }
                () = replace.cancelled(), if !is_replaced => {
                    is_replaced = true;
                    if notices.is_some() { notify(Notice::Replace).await } else { drain.cancel() }
                }
                () = line.until_suspended(!suspended) => {
                    suspended = !suspended;
                    notify(if suspended { Notice::Suspended } else { Notice::Recovered(registrations.public.clone()) }).await;
                }
                () = tokio::time::sleep(IDLE_CHECK_INTERVAL), if !listening => match (session.has_streams(), suspended) {
                    (false, false) => drain.cancel(),
                    (false, true) if draining && may_abandon() => return SessionError::Closed,
                    // A suspended tunnel may still have requests on their way.
                    _ => {}
                },
                _ = drain.run_until_cancelled(retire.cancelled()), if listening => {
                    listening = false;
                    // Unregister before sending GOAWAY, so that requests the node routes in between are still served.
                    outgoing.extend(registrations.listeners.known().map(|entry| Message::Unlisten { id: entry.id }));
                }
                () = drain.cancelled(), if !listening && !draining => {
                    draining = true;
                    sender.finish();
                    session.graceful_shutdown();
                }
            }
            // The control stream gets more window only while the session is polled and the node's responses are read.
            let sent = tokio::select! {
                biased;
                sent = register::send_all(&mut sender, &outgoing) => sent,
                ended = accept_all(&mut session, &services, &streams) => Err(ended),
                e = register::read_ahead(&mut receiver, &mut received), if control_open => Err(e),
            };
            if was_listening && !listening {
                // If the tunnel has failed, the next iteration reports it.
                streams.end_flows.cancel();
            } else if let Err(e) = sent {
                return e;
            }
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

/// Waits for the set of unhealthy endpoints to change, and returns it.
async fn changed(unhealthy: &mut Option<watch::Receiver<UnhealthyEndpoints>>) -> UnhealthyEndpoints {
    if let Some(unhealthy) = unhealthy
        && unhealthy.changed().await.is_ok()
    {
        return unhealthy.borrow_and_update().clone();
    }
    std::future::pending().await
}

/// Builds a health message for each listener whose state differs between `before` and `now`.
fn health_updates(
    listeners: &Follower,
    before: &UnhealthyEndpoints,
    now: &UnhealthyEndpoints,
) -> Vec<Message> {
    let updates = listeners.known().filter_map(|entry| {
        let (id, endpoint) = (entry.id, entry.service.endpoint.as_str());
        let healthy = !now.contains(endpoint);
        let changed = healthy == before.contains(endpoint);
        changed.then_some(Message::Health { inflight: 0, id: Some(id), healthy: Some(healthy) })
    });
    updates.collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use piko_tunnel::session::node;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::config::{AgentConfig, ListenerConfig, Protocol};

    /// The messages exceed the control stream's window, so sending them depends on window updates.
    #[tokio::test]
    async fn draining_tunnel_unregisters_every_listener() {
        const LISTENERS: u64 = 20_000;
        let settings = Settings::from(&piko_tunnel::TunnelConfig::default());
        let (agent, node) = tokio::io::duplex(1 << 20);
        // More than one configuration may have.
        let resolved = (0..LISTENERS).flat_map(|i| {
            let listeners = vec![ListenerConfig::new(format!("e{i}"), "1", Protocol::Tcp)];
            AgentConfig { listeners, ..AgentConfig::default() }.resolve_all().unwrap()
        });
        let services = crate::tests::factory().all(&resolved.collect::<Vec<_>>()).unwrap();
        let mut listeners = Registry::new(services).follow();
        listeners.update();
        let drain = CancellationToken::new();
        let agent = Box::new(agent) as BoxIo;
        let _agent = AbortOnDropHandle::new(tokio::spawn({
            let (settings, drain) = (settings.clone(), drain.clone());
            async move {
                let (session, control) = AgentSession::handshake(agent, &settings).await.unwrap();
                let (sender, receiver) = control.split();
                let tunnel = Tunnel {
                    node_id: "node".parse().unwrap(),
                    addr: ([127, 0, 0, 1], 1).into(),
                    bundle: None,
                    nodes: None,
                    resumer: None,
                    replace: CancellationToken::new(),
                    session,
                    sender,
                    receiver,
                    streams: Streams::new(None),
                    registrations: Registrations::new("node".parse().unwrap(), listeners),
                };
                tunnel.serve(Services::default(), None, drain).await
            }
        }));
        let (_opener, driver, mut control) = node::handshake(node, &settings).await.unwrap();
        let _driver = AbortOnDropHandle::new(tokio::spawn(driver.run()));
        drain.cancel();
        for id in 0..LISTENERS {
            let message = within("the next Unlisten", control.recv()).await.unwrap();
            assert_eq!(message, Some(Message::Unlisten { id }));
        }
        assert_eq!(within("the end of the control stream", control.recv()).await.unwrap(), None);
    }
}
