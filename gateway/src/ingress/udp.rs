//! A public UDP port. Each client address is a flow, which passes the lifecycle like a TCP connection.

use std::sync::Arc;
use std::time::Duration;

use piko_net::udp::{self, FlowId, FlowTable};
use piko_wire::EndpointKey;
use piko_wire::headers::UDP_UPGRADE_TOKEN;
use pingora_core::apps::HttpServerApp as _;
use prometheus::IntCounter;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::port_owner::PortOwner;
use crate::downstream::conn::ConnInfo;
use crate::downstream::datagrams::Datagrams;
use crate::downstream::{raw, session};
use crate::names::PublicPort;

/// How long the upstream has to end the stream of a flow that has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct UdpPort {
    pub(super) app: Arc<App>,
    pub(super) port: PublicPort,
    pub(super) owner: watch::Receiver<PortOwner>,
    pub(super) idle_timeout: Duration,
    /// The count of datagrams that no flow has accepted.
    pub(super) dropped: IntCounter,
    pub(super) closed: CancellationToken,
}

/// A flow's entry in the table, which ends the flow when it is dropped.
pub(super) struct Flow(Arc<Datagrams>);

impl Drop for Flow {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl UdpPort {
    /// Receives datagrams and passes each to its client's flow, until `closed` is canceled.
    pub(super) async fn run(mut self, socket: UdpSocket, mut flows: FlowTable<Flow>) {
        let socket = Arc::new(socket);
        let mut tasks = JoinSet::new();
        let mut endpoint = self.owner.borrow().endpoint.clone();
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            let (length, from) = tokio::select! {
                biased;
                () = self.closed.cancelled() => break,
                Ok(()) = self.owner.changed() => {
                    let previous = std::mem::replace(&mut endpoint, self.owner.borrow().endpoint.clone());
                    self.end_stale_flows(&flows, &previous, &endpoint);
                    continue;
                }
                Some(ended) = tasks.join_next() => {
                    if let Ok(id) = ended {
                        flows.ended(id);
                    }
                    continue;
                }
                received = udp::receive(&socket, &mut buffer) => match received {
                    Ok(received) => received,
                    // Some systems report an ICMP error for an earlier datagram here.
                    Err(_) => continue,
                },
            };

            let flow = match flows.get(&from) {
                Some(flow) => Some(flow),
                None if self.owner.borrow().is_reserved() => None,
                None => {
                    // A client that is about to be denied must not cost another its flow.
                    let may_evict = || self.app.worker.allows_flow(&endpoint, from.client.ip());
                    flows.admit(from, may_evict, |id, activity| {
                        let flow = Arc::new(Datagrams::new(socket.clone(), from, activity));
                        let info = ConnInfo::of_datagrams(&socket, from.client);
                        tasks.spawn(self.serve(flow.clone(), info, id));
                        Flow(flow)
                    })
                }
            };
            let is_accepted = match flow {
                Some(flow) => flow.0.push(&buffer[..length]),
                None => false,
            };
            if !is_accepted {
                self.dropped.inc();
            }
        }
        tasks.detach_all();
    }

    /// Ends all flows if the port has passed to another endpoint, and otherwise those that the policies deny. A flow
    /// has no end of its own, so a client that keeps sending would never notice either change.
    fn end_stale_flows(&self, flows: &FlowTable<Flow>, previous: &EndpointKey, endpoint: &EndpointKey) {
        for (from, flow) in flows.iter() {
            if previous != endpoint || !self.app.worker.allows_flow(endpoint, from.client.ip()) {
                flow.0.end();
            }
        }
    }

    /// Runs a flow, and returns its ID once the client's next datagram may start another.
    fn serve(
        &self,
        flow: Arc<Datagrams>,
        info: ConnInfo,
        id: FlowId,
    ) -> impl Future<Output = FlowId> + use<> {
        let app = self.app.clone();
        let idle_timeout = self.idle_timeout;
        let endpoint = self.owner.borrow().endpoint.clone();
        let port = self.port;
        async move {
            app.worker.startup().hold().await;
            let serving = Arc::clone(&app.worker.load());
            // A reload may have closed the port, together with its guards.
            if serving.snapshot.reservations.load().port(port) != Some(&endpoint) {
                return id;
            }
            let Ok(head) = raw::request(&endpoint, raw::Entrance::Port(port), UDP_UPGRADE_TOKEN) else {
                return id;
            };

            let session = session::new(head, None, flow.clone(), &info);
            let proxy = serving.proxy.clone();
            let stopping = app.stopping.clone();
            let mut lifecycle = Box::pin(async move {
                proxy.process_new_http(session, &stopping).await;
            });
            tokio::select! {
                () = &mut lifecycle => {}
                () = flow.ended(idle_timeout) => {
                    // The client's next datagram starts a new flow, without waiting for this one's stream.
                    app.port.tasks().spawn(timeout(CLOSE_TIMEOUT, lifecycle));
                }
            }
            flow.end();
            id
        }
    }
}
