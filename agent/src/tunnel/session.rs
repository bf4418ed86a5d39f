//! One tunnel: registered listeners, streams in, and how it ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::session::agent::AgentSession;
use piko_tunnel::{SessionError, Settings};
use piko_wire::{NodeId, Protocol};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::accept::{Streams, spawn};
use crate::dial::cluster::Cluster;
use crate::dial::{Bundle, NodeConnection, Purpose};
use crate::error::{AgentError, DialError};
use crate::public_url::Public;
use crate::serve::health::UnhealthyEndpoints;
use crate::service::{Services, Target};

/// The node answers each listen at once; one that does not is stuck.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a dial.
pub(crate) enum DialResult {
    Tunnel(Box<Tunnel>),
    /// The agent has a tunnel to that node.
    Known,
}

/// The channels of a tunnel with listeners: what it is told, and what it reports.
pub(crate) struct SupervisorChannels {
    pub(crate) id: u64,
    /// Told once that the tunnel's node wants it to end.
    pub(crate) drains: mpsc::Sender<u64>,
    /// Endpoints whose services do not work.
    pub(crate) unhealthy: watch::Receiver<UnhealthyEndpoints>,
}

/// A tunnel with all listeners registered, or one more lane of one.
pub(crate) struct Tunnel {
    pub(crate) node_id: NodeId,
    /// What its lanes are asked for with, if the node knows lanes.
    pub(crate) bundle: Option<Bundle>,
    session: AgentSession<BoxIo>,
    sender: ControlSender,
    receiver: ControlReceiver,
    streams: Streams,
    listeners: usize,
    /// How clients reach the endpoints, where the node knows.
    pub(crate) public: BTreeMap<String, Public>,
}

impl Tunnel {
    /// Dials, speaks the handshake and registers every listener, unless the node is one of those `known`.
    pub(crate) async fn open(
        cluster: Arc<Cluster>,
        settings: Settings,
        services: Services,
        streams: Streams,
        known: Vec<NodeId>,
    ) -> Result<DialResult, AgentError> {
        let purpose = Purpose::Tunnel { known };
        let connection = match cluster.dial(&purpose).await {
            Err(AgentError::Dial(DialError::Refused {
                status: StatusCode::CONFLICT, by_node: true, ..
            })) => {
                return Ok(DialResult::Known);
            }
            dialed => dialed?,
        };
        // A node of an earlier version does not look at what is known.
        if matches!(&purpose, Purpose::Tunnel { known } if known.contains(&connection.node_id)) {
            return Ok(DialResult::Known);
        }
        let mut tunnel = Tunnel::begin(connection, &settings, streams).await?;
        let register = tunnel.register(&services);
        match tokio::time::timeout(LISTEN_TIMEOUT, register).await {
            Ok(done) => done.map(|()| DialResult::Tunnel(Box::new(tunnel))),
            Err(_) => Err(SessionError::HandshakeTimeout(LISTEN_TIMEOUT).into()),
        }
    }

    /// Dials one more lane of a bundle. It has no listeners of its own.
    pub(crate) async fn lane(
        cluster: Arc<Cluster>,
        settings: Settings,
        streams: Streams,
        bundle: Bundle,
    ) -> Result<Tunnel, AgentError> {
        let connection = cluster.dial(&Purpose::Lane(bundle)).await?;
        Tunnel::begin(connection, &settings, streams).await
    }

    /// Speaks HTTP/2's handshake. Nothing is registered yet.
    async fn begin(
        connection: NodeConnection,
        settings: &Settings,
        streams: Streams,
    ) -> Result<Tunnel, AgentError> {
        let NodeConnection { io, node_id, bundle, traces, .. } = connection;
        let (session, control) = AgentSession::handshake(io, settings).await?;
        let (sender, receiver) = control.split();
        let (streams, public) = (streams.of_tunnel(traces), BTreeMap::new());
        Ok(Tunnel { node_id, bundle, session, sender, receiver, streams, listeners: 0, public })
    }

    /// How long the node takes to answer PINGs, as long as anybody looks.
    pub(crate) fn round_trip(&self) -> RoundTrip {
        self.session.round_trip()
    }

    async fn register(&mut self, services: &Services) -> Result<(), AgentError> {
        let Tunnel { session, sender, receiver, streams, listeners, public, .. } = self;
        let control = async {
            for (id, service) in (0..).zip(services.values()) {
                let protocol = match service.target {
                    Target::Http(_) => Protocol::Http,
                    Target::Tcp(_) => Protocol::Tcp,
                };
                sender.send(&Message::Listen { id, endpoint: service.endpoint.clone(), protocol }).await?;
            }
            while *listeners < services.len() {
                match receiver.recv().await?.ok_or(SessionError::Closed)? {
                    Message::Listening { id, url, proxy } => {
                        *listeners += 1;
                        let endpoint = usize::try_from(id).ok().and_then(|id| services.keys().nth(id));
                        if let Some(endpoint) = endpoint {
                            public.insert(endpoint.clone(), Public::from_node(url.as_deref(), proxy.as_deref()));
                        }
                    }
                    Message::Refused { code, message, .. } => {
                        return Err(AgentError::Refused { code, message });
                    }
                    _ => {}
                }
            }
            Ok(())
        };
        // The session has to be polled for the control stream to move; a node with an early listener
        // may already send requests.
        tokio::select! {
            done = control => done,
            ended = accept_all(session, services, streams) => Err(ended.into()),
        }
    }

    /// Serves until the tunnel ends. `owner`: not for a lane, which has no listeners. On `leave`,
    /// takes no more streams, lets those open finish, and ends.
    pub(crate) async fn serve(
        self,
        services: Services,
        supervisor: Option<SupervisorChannels>,
        drain: CancellationToken,
    ) -> SessionError {
        let Tunnel { mut session, mut sender, mut receiver, streams, listeners, .. } = self;
        let (mut draining, mut control_open, mut reported) = (false, true, UnhealthyEndpoints::new());
        let (mut drains, mut unhealthy) = match supervisor {
            Some(SupervisorChannels { id, drains, mut unhealthy }) => {
                // A node takes every listener for healthy: the first turn tells what is known by now.
                unhealthy.mark_changed();
                (Some((id, drains)), Some(unhealthy))
            }
            None => (None, None),
        };
        loop {
            tokio::select! {
                ended = accept_all(&mut session, &services, &streams) => return ended,
                message = receiver.recv(), if control_open => match message {
                    Ok(Some(Message::Drain { .. })) => {
                        if let Some((id, drains)) = drains.take() {
                            // It does not fail: the channel has room for all tunnels that an agent may have.
                            let _ = drains.try_send(id);
                        }
                    }
                    Ok(Some(_)) => {}
                    Ok(None) => control_open = false,
                    Err(e) if draining => { debug!(error = %e, "control stream ended"); control_open = false }
                    Err(e) => return e,
                },
                now = changed(&mut unhealthy), if !draining => {
                    let updates = health_updates(&services, &reported, &now);
                    if let Err(e) = send_all(&mut session, &mut sender, &updates, (&services, &streams)).await {
                        return e;
                    }
                    reported = now;
                }
                () = drain.cancelled(), if !draining => {
                    draining = true;
                    // First the node stops routing here, then it hears that no stream will be taken:
                    // what it sends in between is still served.
                    let gone: Vec<_> = (0..listeners as u64).map(|id| Message::Unlisten { id }).collect();
                    // A tunnel that broke meanwhile says so at the next turn.
                    let _ = send_all(&mut session, &mut sender, &gone, (&services, &streams)).await;
                    sender.finish();
                    session.graceful_shutdown();
                }
            }
        }
    }
}

/// Says all of it. The session is polled meanwhile: without that, what does not fit into the control stream's window
/// would never move.
async fn send_all(
    session: &mut AgentSession<BoxIo>,
    sender: &mut ControlSender,
    messages: &[Message],
    (services, streams): (&Services, &Streams),
) -> Result<(), SessionError> {
    let sent = async {
        for message in messages {
            sender.send(message).await?;
        }
        Ok(())
    };
    tokio::select! {
        sent = sent => sent,
        ended = accept_all(session, services, streams) => Err(ended),
    }
}

/// Gives each stream a task, until the tunnel ends. Cancel safe. The session sees to it that others have their turns.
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

/// The endpoints that are unhealthy now, when they are others than before.
async fn changed(unhealthy: &mut Option<watch::Receiver<UnhealthyEndpoints>>) -> UnhealthyEndpoints {
    if let Some(unhealthy) = unhealthy
        && unhealthy.changed().await.is_ok()
    {
        return unhealthy.borrow_and_update().clone();
    }
    std::future::pending().await
}

/// What the node has to hear of listeners that were unhealthy `before` and are `now`.
fn health_updates(services: &Services, before: &UnhealthyEndpoints, now: &UnhealthyEndpoints) -> Vec<Message> {
    let updates = (0..).zip(services.keys()).filter_map(|(id, endpoint)| {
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

    /// What it says of so many does not fit into the window of its control stream: the rest waits for the node's word.
    #[tokio::test]
    async fn a_tunnel_that_leaves_says_so_of_each_of_its_listeners() {
        const LISTENERS: u64 = 20_000;
        let settings = Settings::from(&piko_tunnel::TunnelConfig::default());
        let (agent, node) = tokio::io::duplex(1 << 20);
        let drain = CancellationToken::new();
        let agent = Box::new(agent) as BoxIo;
        let _agent = AbortOnDropHandle::new(tokio::spawn({
            let (settings, drain) = (settings.clone(), drain.clone());
            async move {
                let (session, control) = AgentSession::handshake(agent, &settings).await.unwrap();
                let (sender, receiver) = control.split();
                let tunnel = Tunnel {
                    node_id: "node".parse().unwrap(),
                    bundle: None,
                    session,
                    sender,
                    receiver,
                    streams: Streams::new(None),
                    listeners: LISTENERS as usize,
                    public: BTreeMap::new(),
                };
                tunnel.serve(Services::default(), None, drain).await
            }
        }));
        let (_opener, driver, mut control) = node::handshake(node, &settings).await.unwrap();
        let _driver = AbortOnDropHandle::new(tokio::spawn(driver.run()));
        drain.cancel();
        for id in 0..LISTENERS {
            let message = within("the next listener leaves", control.recv()).await.unwrap();
            assert_eq!(message, Some(Message::Unlisten { id }));
        }
        assert_eq!(within("that is all", control.recv()).await.unwrap(), None);
    }
}
