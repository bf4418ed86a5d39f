//! An agent's line, and the load balancer at its far end.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use piko_agent::BoxIo;
use piko_gateway::node::simulated::{SimulatedNode, WORKERS};
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex, split,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::scenario::{Balancer, Ends, Scenario};
use crate::trace::{check, now, sleep};

/// A few of these in a row never pass. Nothing else has them.
pub(crate) const BLOCKED: u8 = 0xfd;
/// The bytes in a socket's buffer, and in one segment.
const SEGMENT: usize = 8 << 10;
/// The most bytes on their way in one direction of a connection that is passing data.
pub(crate) const QUEUE: usize = 2 * SEGMENT;
/// Rule 3: the first connection and "a few" resumptions.
const MAX_BLOCKED: usize = 7;
/// Rule 5: the dials in any ten seconds, beyond two for each connection that a fault has broken.
const MAX_DIALS: usize = 120;

pub(crate) type Nodes = Arc<Mutex<Vec<Option<SimulatedNode>>>>;

pub(crate) struct Network {
    scenario: Scenario,
    nodes: Nodes,
    /// The number of silences in progress.
    pub(crate) silences: watch::Sender<usize>,
    pub(crate) state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) rejects_until: f64,
    pub(crate) is_slow_until: f64,
    pub(crate) address: u8,
    /// What [`BLOCKED`] bytes do, and how many messages have them.
    pub(crate) filter: Option<(Ends, usize)>,
    blocked: usize,
    pub(crate) dials: Vec<f64>,
    breaks: Vec<f64>,
    turn: usize,
    connections: Vec<Connection>,
}

struct Connection {
    breaker: mpsc::UnboundedSender<Ends>,
    at_agent: Weak<AtomicBool>,
    at_node: Option<(usize, Weak<AtomicBool>)>,
}

/// One end of a connection. The network counts it until it is dropped.
struct Socket {
    io: DuplexStream,
    worker: Option<usize>,
    /// Set if it ends with a reset.
    open: Arc<AtomicBool>,
}

impl Connection {
    fn node(&self) -> Option<usize> {
        self.at_node.as_ref().filter(|(_, socket)| socket.strong_count() > 0).map(|(node, _)| *node)
    }
}

impl State {
    fn at_agent(&self) -> impl Iterator<Item = &Connection> {
        self.connections.iter().filter(|connection| connection.at_agent.strong_count() > 0)
    }

    /// The connections that the agent has open, and those that nodes have.
    pub(crate) fn open(&self) -> [usize; 2] {
        [self.at_agent().count(), self.connections.iter().filter_map(Connection::node).count()]
    }

    pub(crate) fn break_all(&self, ends: Ends) {
        for connection in &self.connections {
            let _ = connection.breaker.send(ends);
        }
    }

    pub(crate) fn break_one(&self, ends: Ends, number: usize) {
        let chosen = self.at_agent().nth(number % self.open()[0].max(1));
        chosen.inspect(|connection| _ = connection.breaker.send(ends));
    }

    pub(crate) fn break_node(&self, node: usize) {
        let connections = self.connections.iter().filter(|connection| connection.node() == Some(node));
        for connection in connections {
            let _ = connection.breaker.send(Ends::Both);
        }
    }
}

impl Network {
    pub(crate) fn new(scenario: Scenario, nodes: Nodes) -> Arc<Network> {
        Arc::new(Network { scenario, nodes, silences: watch::Sender::new(0), state: Mutex::default() })
    }

    pub(crate) async fn connect(self: Arc<Self>) -> io::Result<BoxIo> {
        {
            let state = &mut *self.state.lock();
            state.dials.push(now());
            let [dials, breaks] = [&state.dials, &state.breaks]
                .map(|times| times.iter().filter(|at| **at > now() - 10.0).count());
            check(5, dials <= MAX_DIALS + 2 * breaks, format_args!("{dials} dials in 10 s"));
            if now() < state.rejects_until {
                return Err(ErrorKind::ConnectionRefused.into());
            }
        }
        let mut retransmission = 1.0;
        while *self.silences.borrow() > 0 {
            sleep(retransmission).await;
            retransmission *= 2.0;
        }
        tokio::time::sleep(2 * self.latency()).await;
        let (io, line) = duplex(SEGMENT);
        let (breaker, broken) = mpsc::unbounded_channel();
        let socket = Socket { io, worker: None, open: Arc::default() };
        let state = &mut *self.state.lock();
        tokio::spawn(self.clone().carry(state.connections.len(), line, broken));
        state.connections.push(Connection { breaker, at_agent: Arc::downgrade(&socket.open), at_node: None });
        let [open, _] = state.open();
        check(
            5,
            self.scenario.max_connections.is_none_or(|max| open <= max),
            format_args!("{open} connections"),
        );
        Ok(Box::new(socket))
    }

    fn latency(&self) -> Duration {
        Duration::from_millis(self.scenario.latency_ms)
    }

    /// Connects to the node whose turn it is. A connection counts against the limit until that node closes it.
    fn balance(&self, number: usize) -> Option<DuplexStream> {
        let state = &mut *self.state.lock();
        let nodes = self.nodes.lock();
        if self.scenario.limit.is_some_and(|limit| state.open()[1] >= limit) {
            return None;
        }
        state.turn += 1;
        let first =
            if self.scenario.balancer == Balancer::SourceHash { state.address.into() } else { state.turn };
        let load = |node: &usize| match self.scenario.balancer {
            Balancer::LeastConn(others) => {
                others * usize::from(*node > 0)
                    + state.connections.iter().filter(|other| other.node() == Some(*node)).count()
            }
            _ => 0,
        };
        let in_turn = (0..nodes.len()).map(|offset| (first + offset) % nodes.len());
        let node = in_turn
            .filter(|node| nodes[*node].as_ref().is_some_and(SimulatedNode::accepts_agents))
            .min_by_key(load)?;
        let earlier =
            state.connections.iter().filter(|other| other.at_node.as_ref().is_some_and(|at| at.0 == node));
        let (io, line) = duplex(SEGMENT);
        let socket = Socket { io, worker: Some(earlier.count() % WORKERS), open: Arc::default() };
        debug!(number, node, "connection");
        state.connections[number].at_node = Some((node, Arc::downgrade(&socket.open)));
        nodes[node].as_ref()?.accept(Box::new(socket), ([127, 0, state.address, 1], number as u16).into());
        Some(line)
    }

    async fn carry(
        self: Arc<Self>,
        number: usize,
        mut agent: DuplexStream,
        mut broken: mpsc::UnboundedReceiver<Ends>,
    ) {
        if now() < self.state.lock().is_slow_until {
            sleep(5.0).await;
        }
        let Some(mut node) = self.balance(number) else { return debug!(number, "connection refused") };
        let (from_agent, to_agent) = split(&mut agent);
        let (from_node, to_node) = split(&mut node);
        let ends = tokio::select! {
            biased;
            Some(ends) = broken.recv() => {
                self.state.lock().breaks.push(now());
                ends
            }
            ends = self.pass(from_agent, to_node) => ends,
            ends = self.pass(from_node, to_agent) => ends,
        };
        debug!(number, ?ends, "connection ended");
        if let Some(is_reset) = self.state.lock().connections[number].at_agent.upgrade() {
            is_reset.store(ends == Ends::Agent, Relaxed);
        }
        let silent = (
            matches!(ends, Ends::Neither | Ends::Node).then_some(agent),
            matches!(ends, Ends::Neither | Ends::Agent).then_some(node),
        );
        // Without its other half, a socket would see an end of file.
        std::mem::forget(silent);
    }

    /// Copies one direction until the sender's close has arrived, or the filter breaks the connection.
    async fn pass(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> Ends {
        let (queue, mut queued) = mpsc::channel(32);
        let send = async {
            let mut segment = vec![0; SEGMENT];
            loop {
                let length = from.read(&mut segment).await.unwrap();
                let duration = self.duration(length);
                queue.send((Instant::now() + self.latency(), segment[..length].to_vec())).await.unwrap();
                if length == 0 {
                    return std::future::pending().await;
                } else if duration.as_millis() > 0 {
                    tokio::time::sleep(duration).await;
                }
            }
        };
        let deliver = async {
            let mut silences = self.silences.subscribe();
            let mut free_at = Instant::now();
            loop {
                let (due, segment) = queued.recv().await.unwrap();
                sleep_until(free_at.max(due) + self.duration(segment.len())).await;
                drop(silences.wait_for(|count| *count == 0).await);
                free_at = Instant::now();
                if let Some(ends) = self.filter(&segment).or(segment.is_empty().then_some(Ends::Both)) {
                    let _ = to.write_all(response_head(&segment)).await;
                    return ends;
                }
                // If the receiver has closed, the other direction reports that.
                let _ = to.write_all(&segment).await;
            }
        };
        tokio::select! {
            biased;
            ends = send => ends,
            ends = deliver => ends,
        }
    }

    fn duration(&self, bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64) / self.scenario.bytes_per_second
    }

    fn filter(&self, segment: &[u8]) -> Option<Ends> {
        let state = &mut *self.state.lock();
        let (ends, messages) = state.filter?;
        let has_bytes = segment.contains(&BLOCKED) && segment.windows(8).any(|bytes| bytes == [BLOCKED; 8]);
        if !has_bytes {
            return None;
        }
        state.blocked += 1;
        check(
            3,
            state.blocked <= messages * MAX_BLOCKED,
            format_args!("the same bytes broke {} connections", state.blocked),
        );
        Some(ends)
    }
}

impl Socket {
    /// The task that uses a node's socket runs on its worker.
    fn io(&mut self) -> Pin<&mut DuplexStream> {
        if let Some(worker) = self.worker {
            piko_gateway::workers::set_current(worker);
        }
        Pin::new(&mut self.io)
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.open.load(Relaxed) {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        self.io().poll_read(cx, out)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.io().poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(cx)
    }
}

/// The 101 at the start of a segment. A node writes it to an idle socket, so it travels in a packet of its own.
fn response_head(segment: &[u8]) -> &[u8] {
    let end = segment.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    match end {
        Some(end) if segment.starts_with(b"HTTP/1.1 101") => &segment[..end + 4],
        _ => &[],
    }
}
