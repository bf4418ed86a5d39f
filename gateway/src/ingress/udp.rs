//! A public UDP port. Each client address is a flow, which passes the lifecycle like a TCP connection.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_net::Reason;
use piko_net::limiter::ConnState;
use piko_net::udp::{self, FlowAddrs};
use piko_net::{Limiter, Permit};
use piko_wire::headers::UDP_UPGRADE_TOKEN;
use pingora_core::apps::HttpServerApp as _;
use prometheus::IntCounter;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::port_owner::PortOwner;
use crate::downstream::conn::ConnInfo;
use crate::downstream::datagrams::Datagrams;
use crate::downstream::{raw, session};
use crate::replicated::reservations::PublicPort;

/// How long a refused client's datagrams are dropped, so that a flood is not evaluated and logged per datagram.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(1);
/// Refused flows that are remembered for [`REFUSAL_BACKOFF`].
const MAX_REFUSED: usize = 10_000;
/// Time for the upstream to end the stream of a flow that has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct UdpPort {
    pub(super) app: Arc<App>,
    pub(super) port: PublicPort,
    pub(super) owner: watch::Receiver<PortOwner>,
    pub(super) limiter: Arc<Limiter>,
    pub(super) max_flows: usize,
    pub(super) idle_timeout: Duration,
    pub(super) dropped: IntCounter,
    pub(super) closed: CancellationToken,
}

impl UdpPort {
    /// Serves until `closed` is cancelled.
    pub(super) async fn run(mut self, socket: UdpSocket) {
        let socket = Arc::new(socket);
        let mut flows: HashMap<FlowAddrs, Arc<Datagrams>> = HashMap::new();
        let mut tasks = JoinSet::new();
        let mut endpoint = self.owner.borrow().endpoint.clone();
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            let (length, from) = tokio::select! {
                biased;
                () = self.closed.cancelled() => break,
                Ok(()) = self.owner.changed() => {
                    // A client that keeps sending would otherwise stay with the previous endpoint.
                    let previous = std::mem::replace(&mut endpoint, self.owner.borrow().endpoint.clone());
                    // A flow has no end of its own, so one that a reload denies would never notice.
                    let ending = flows.iter().filter(|(from, _)| {
                        previous != endpoint || !self.app.worker.allows_flow(&endpoint, from.client.ip())
                    });
                    ending.for_each(|(_, flow)| flow.end());
                    continue;
                }
                Some(ended) = tasks.join_next() => {
                    if let Ok(from) = ended {
                        flows.remove(&from);
                    }
                    continue;
                }
                received = udp::receive(&socket, &mut buffer) => match received {
                    Ok(received) => received,
                    // Some systems report an ICMP error for an earlier datagram here.
                    Err(_) => continue,
                },
            };
            // Refused flows hold no permit, so they cannot lock others out. This bounds their number instead.
            let backoff =
                if flows.len() < self.max_flows + MAX_REFUSED { REFUSAL_BACKOFF } else { Duration::ZERO };
            let flow = match flows.entry(from) {
                Entry::Occupied(flow) => Some(flow.into_mut()),
                Entry::Vacant(vacant) => self.admit(from.client).map(|permit| {
                    let flow = Arc::new(Datagrams::new(socket.clone(), from));
                    let info = ConnInfo::of_datagrams(&socket, from.client);
                    tasks.spawn(self.serve(flow.clone(), info, from, permit, backoff));
                    vacant.insert(flow)
                }),
            };
            if !flow.is_some_and(|flow| flow.push(&buffer[..length])) {
                self.dropped.inc();
            }
        }
        flows.values().for_each(|flow| flow.end());
        tasks.detach_all();
    }

    fn admit(&self, from: SocketAddr) -> Option<Permit> {
        if self.owner.borrow().is_reserved() {
            return None;
        }
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let record = |reason: &Reason| self.limiter.counts().record(*reason, &from.ip());
        let permit = self.limiter.enter(from).inspect_err(record).ok()?;
        permit.set(ConnState::Busy);
        Some(permit)
    }

    /// Runs a flow, and returns its client's address once the next datagram may start another.
    fn serve(
        &self,
        flow: Arc<Datagrams>,
        info: ConnInfo,
        from: FlowAddrs,
        permit: Permit,
        backoff: Duration,
    ) -> impl Future<Output = FlowAddrs> + use<> {
        let (app, idle_timeout, closed) = (self.app.clone(), self.idle_timeout, self.closed.clone());
        let (serving, endpoint) = (Arc::clone(&app.worker.load()), self.owner.borrow().endpoint.clone());
        // A reload may have closed the port, together with its guards.
        let is_public = serving.snapshot.reservations.load().port(self.port) == Some(&endpoint);
        let head = raw::request(&endpoint, "", UDP_UPGRADE_TOKEN).ok().filter(|_| is_public);
        async move {
            let Some(head) = head else { return from };
            let session = session::new(head, None, flow.clone(), &info);
            let (proxy, stopping) = (serving.proxy.clone(), app.stopping.clone());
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
            drop(permit);
            if !flow.is_established() {
                closed.run_until_cancelled(sleep(backoff)).await;
            }
            from
        }
    }
}
