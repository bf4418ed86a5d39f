//! A local UDP port. Each client address is a flow with its own connection to the cluster.

use std::sync::Arc;
use std::time::Duration;

use piko_net::udp::{self, Activity, FlowAddrs, FlowTable};
use piko_net::{Counts, LimiterConfig};
use piko_wire::EndpointKey;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::UdpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use super::dialer::Dialer;
use crate::datagram;

/// The limit on concurrent flows per socket. A further one replaces the longest idle.
const LIMITS: LimiterConfig = LimiterConfig { max: 1_000, address_share: 1.0, reserve: 0 };
/// The maximum number of datagrams that a flow queues for the cluster. Further ones are dropped.
const MAX_QUEUED: usize = 256;
/// The maximum number of bytes that a flow queues for the cluster.
const MAX_QUEUED_BYTES: usize = 256 << 10;
/// A flow ends after this long without a datagram in either direction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time to wait for a flow's connection to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A framed datagram, and its share of [`MAX_QUEUED_BYTES`].
type Queued = (Vec<u8>, OwnedSemaphorePermit);

/// The sending side of a flow's queue. Dropping it ends the flow.
struct Queue {
    sender: mpsc::Sender<Queued>,
    bytes: Arc<Semaphore>,
    activity: Arc<Activity>,
    _end: DropGuard,
}

impl Queue {
    /// Queues a datagram, or drops it if the queue is full.
    fn offer(&self, frame: Vec<u8>) {
        self.activity.received();
        if let Ok(permit) = self.bytes.clone().try_acquire_many_owned(frame.len() as u32) {
            let _ = self.sender.try_send((frame, permit));
        }
    }
}

/// Forwards datagrams until `stop` is canceled.
pub(super) async fn serve(
    socket: UdpSocket,
    endpoint: EndpointKey,
    dialer: Arc<Dialer>,
    stop: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut flows = FlowTable::<Queue>::new(LIMITS, Arc::new(Counts::new("udp")));
    let mut tasks = JoinSet::new();
    let mut buffer = vec![0; usize::from(u16::MAX)];
    loop {
        let (length, addrs) = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(ended) = tasks.join_next() => {
                if let Ok(id) = ended {
                    flows.ended(id);
                }
                continue;
            }
            received = udp::receive(&socket, &mut buffer) => match received {
                Ok(received) => received,
                // Some systems report ICMP errors of earlier datagrams here.
                Err(_) => continue,
            },
        };
        let start = |id, activity: Arc<Activity>| {
            let (sender, queued) = mpsc::channel(MAX_QUEUED);
            let ended = CancellationToken::new();
            let flow = Flow {
                socket: socket.clone(),
                addrs,
                queued,
                activity: activity.clone(),
                ended: ended.clone(),
            };
            let endpoint = endpoint.clone();
            let dialer = dialer.clone();
            tasks.spawn(async move {
                flow.run(&endpoint, &dialer).await;
                id
            });
            Queue {
                sender,
                bytes: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)),
                activity,
                _end: ended.drop_guard(),
            }
        };
        let queue = match flows.get(&addrs) {
            Some(queue) => Some(queue),
            None => flows.admit(addrs, || true, start),
        };
        if let Some(queue) = queue {
            queue.offer(datagram::frame(&buffer[..length]));
        }
    }
    info!(%endpoint, "port closed");
}

/// The receiving side of a flow's queue.
struct Flow {
    socket: Arc<UdpSocket>,
    addrs: FlowAddrs,
    queued: mpsc::Receiver<Queued>,
    activity: Arc<Activity>,
    /// This is canceled on eviction, so that a flow that is stuck in a dial or a write does not outlive its permit.
    ended: CancellationToken,
}

impl Flow {
    async fn run(self, endpoint: &EndpointKey, dialer: &Dialer) {
        let Flow { socket, addrs, mut queued, activity, ended } = self;
        let stream = match ended.run_until_cancelled(dialer.dial_udp(endpoint)).await {
            Some(Ok(stream)) => stream,
            Some(Err(e)) => return warn!(%endpoint, error = %e, "flow refused"),
            None => return,
        };
        debug!(%endpoint, client.addr = %addrs.client, "flow opened");
        let (reader, mut writer) = tokio::io::split(stream);
        let up = async {
            while let Some((frame, _permit)) = queued.recv().await {
                if writer.write_all(&frame).await.is_err() || writer.flush().await.is_err() {
                    break;
                }
                activity.opened();
            }
        };
        let down = async {
            let mut reader = BufReader::new(reader);
            while let Ok(payload) = datagram::read(&mut reader).await {
                // A datagram that cannot be sent is lost, as on any network.
                let _ = udp::try_send(&socket, &payload, addrs);
                activity.replied();
            }
        };
        tokio::select! {
            biased;
            () = up => {}
            () = ended.cancelled() => {}
            () = down => {}
            () = activity.idle(IDLE_TIMEOUT) => {}
        }
        let _ = timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
        debug!(%endpoint, client.addr = %addrs.client, "flow ended");
    }
}
