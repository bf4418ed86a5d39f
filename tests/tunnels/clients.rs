//! Requests, sessions and UDP flows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, request};
use parking_lot::Mutex;
use piko_gateway::node::simulated::{Client, Received, SimulatedNode, WORKERS};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::debug;

use crate::scenario::{Ends, Fault};
use crate::service::{Record, pattern};
use crate::trace::{check, now, sleep};
use crate::world::World;

/// A probe that takes longer has failed.
pub(crate) const PROBE_TIMEOUT: f64 = 3.0;
/// The time that a session has to finish once the network is sound.
const FINISH_TIMEOUT: Duration = Duration::from_secs(200);

/// A request that got no 200.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) began: f64,
    pub(crate) method: String,
    pub(crate) cause: Cause,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// No node accepted it.
    Refused,
    Error,
    Timeout,
}

impl World {
    /// Sends a request to the node and the worker whose turn it is.
    fn open(&self, turn: usize, request: request::Builder, body: Bytes) -> Option<Client> {
        let nodes = self.nodes.lock();
        let request = request.header("host", "localhost").body(body).unwrap();
        let node = nodes[turn % nodes.len()].as_ref().filter(|node| node.accepts_clients())?;
        Some(node.request(request, turn / nodes.len() % WORKERS))
    }

    /// Sends a request through a load balancer that skips closed ports. Returns its failure, if it has one.
    pub(crate) async fn balanced_request(self: Arc<Self>, method: &str) -> Option<Failure> {
        let began = now();
        let (id, request) = self.begin(method, "probe");
        let is_open = |turn: &usize| {
            let nodes = self.nodes.lock();
            nodes[turn % nodes.len()].as_ref().is_some_and(SimulatedNode::accepts_clients)
        };
        let turn = (id..id + self.scenario.nodes).find(is_open);
        let mut cause = Cause::Refused;
        if let Some(mut client) =
            turn.and_then(|turn| self.open(turn, request.header("content-length", 0), Bytes::new()))
        {
            cause = match timeout(Duration::from_secs_f64(PROBE_TIMEOUT), client.receive.recv()).await {
                Ok(Some(Received::Head(StatusCode::OK))) => return None,
                Ok(_) => Cause::Error,
                Err(_) => Cause::Timeout,
            };
        }
        debug!(id, method, ?cause, "request failed");
        self.service.requests.lock()[id].ended_at = Some(now());
        Some(Failure { began, method: method.to_owned(), cause })
    }

    /// Keeps a long poll open, and records the status of each response.
    pub(crate) async fn long_polls(self: Arc<Self>, statuses: Arc<Mutex<Vec<u16>>>) {
        loop {
            let (id, request) = self.begin("GET", "poll");
            if let Some(mut client) = self.open(id, request, Bytes::new())
                && let Some(Received::Head(status)) = client.receive.recv().await
            {
                statuses.lock().push(status.as_u16());
            }
            sleep(0.01).await;
        }
    }

    fn begin(&self, method: &str, action: &str) -> (usize, request::Builder) {
        let mut requests = self.service.requests.lock();
        let is_forbidden = action == "forbidden";
        requests.push(Record { is_forbidden, ..Record::default() });
        let id = requests.len() - 1;
        let endpoint = if is_forbidden { "guarded" } else { "app" };
        (
            id,
            Request::builder()
                .method(method)
                .uri(format!("/{action}/{id}"))
                .header("x-piko-endpoint", endpoint),
        )
    }

    /// Returns whether it got a 200 before its client left, after `seconds`.
    pub(crate) async fn request(
        self: Arc<Self>,
        method: &str,
        action: &str,
        body: Bytes,
        seconds: f64,
    ) -> bool {
        let (id, request) = self.begin(method, action);
        let Some(mut client) = self.open(id, request.header("content-length", body.len()), body) else {
            return false;
        };
        let head = timeout(Duration::from_secs_f64(seconds), client.receive.recv()).await;
        debug!(id, method, action, ?head, "request ended");
        self.service.requests.lock()[id].ended_at = Some(now());
        if action == "forbidden" && matches!(self.scenario.faults[..], [(Fault::Reload(Ends::Neither), _)]) {
            let is_denied = head == Ok(Some(Received::Head(StatusCode::FORBIDDEN)));
            check(4, is_denied, format_args!("request {id} did not reach the new listener: {head:?}"));
        }
        head == Ok(Some(Received::Head(StatusCode::OK)))
    }

    async fn upgrade(&self, turn: usize, request: request::Builder, protocol: &str) -> Option<Client> {
        let mut client = self.open(
            turn,
            request.header("connection", "upgrade").header("upgrade", protocol),
            Bytes::new(),
        )?;
        (client.receive.recv().await? == Received::Head(StatusCode::SWITCHING_PROTOCOLS)).then_some(client)
    }

    /// Has `first` bytes echoed, and a few more after each `interval` until the faults are over.
    pub(crate) async fn session(self: Arc<Self>, first: usize, interval: f64) {
        let (id, request) = self.begin("GET", "echo");
        let Some(Client { send, mut receive, .. }) = self.upgrade(id, request, "test").await else { return };
        let mut sent = first;
        let mut received = 0;
        let sending = async {
            let _ = send.send(pattern(0, first));
            while self.calm.run_until_cancelled(sleep(interval)).await.is_some() {
                let _ = send.send(pattern(sent, 10));
                sent += 10;
            }
            drop(send);
            tokio::time::sleep(FINISH_TIMEOUT).await;
        };
        let receiving = async {
            while let Received::Data(data) = receive.recv().await? {
                check(
                    1,
                    data == pattern(received, data.len()),
                    format_args!("session {id} is corrupt at {received}"),
                );
                received += data.len();
            }
            Some(())
        };
        let is_clean = tokio::select! {
            () = sending => return check(5, false, format_args!("session {id} never ends")),
            end = receiving => end.is_some(),
        };
        let is_whole = received == sent && self.calm.is_cancelled();
        check(
            1,
            !is_clean || is_whole,
            format_args!("session {id} looks complete with {received} of {sent} bytes"),
        );
        check(1, is_clean || !self.scenario.is_survivable, format_args!("session {id} was reset"));
    }

    /// Sends its only bytes after `seconds`, to a service that has half-closed, and closes.
    pub(crate) async fn tail(self: Arc<Self>, seconds: f64) {
        let (id, request) = self.begin("GET", "tail");
        let (Some(client), ()) = tokio::join!(self.upgrade(id, request, "test"), sleep(seconds)) else {
            return;
        };
        let _ = client.send.send(pattern(0, 10));
        drop(client);
        self.calm.cancelled().await;
        let has_arrived = self.service.requests.lock()[id].tail == 10;
        check(
            1,
            has_arrived || !self.scenario.is_survivable,
            format_args!("the last bytes of session {id} are lost"),
        );
    }

    /// Sends the time in a datagram each second. As on a public port, the next datagram after a flow's end opens another.
    pub(crate) async fn flow(self: Arc<Self>) {
        loop {
            let turn = self.scenario.faults.len();
            if let Some(mut client) = self.upgrade(turn, Request::get("/_piko/v1/tcp/udp"), "piko-udp").await
            {
                while client.send.send([&[0, 8][..], &now().to_be_bytes()].concat().into()).is_ok()
                    && timeout(Duration::from_secs(1), client.receive.recv()).await.is_err()
                {}
            }
            sleep(0.5).await;
        }
    }

    /// Whether the service has got a datagram since the last call that is still fresh.
    pub(crate) fn has_datagram(&self) -> bool {
        let mut sent_at = [0; 8];
        let mut is_fresh = false;
        while self.udp.recv(&mut sent_at).is_ok() {
            is_fresh |= now() - f64::from_be_bytes(sent_at) < PROBE_TIMEOUT;
        }
        is_fresh
    }
}
