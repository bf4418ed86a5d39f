//! A local UDP port. Each client address is a flow with its own connection to the cluster.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_wire::EndpointId;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::UdpSocket;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::dialer::Dialer;
use crate::datagram;

/// Concurrent flows per socket. Datagrams from further clients are dropped.
const MAX_FLOWS: usize = 1_000;
/// Datagrams that a flow queues for the cluster. Further ones are dropped.
const MAX_QUEUED: usize = 256;
/// Bytes that a flow queues for the cluster.
const MAX_QUEUED_BYTES: usize = 256 << 10;
/// A flow ends after this long without a datagram in either direction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time that a refused flow lingers, so that a client cannot cause a dial per datagram.
const REDIAL_DELAY: Duration = Duration::from_secs(1);
/// Time to wait for a flow's connection to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A framed datagram, and its share of [`MAX_QUEUED_BYTES`].
type Queued = (Vec<u8>, OwnedSemaphorePermit);

/// The sending side of a flow's queue.
struct Queue {
    sender: mpsc::Sender<Queued>,
    bytes: Arc<Semaphore>,
}

impl Queue {
    /// Drops the datagram if the queue is full.
    fn offer(&self, frame: Vec<u8>) {
        if let Ok(permit) = self.bytes.clone().try_acquire_many_owned(frame.len() as u32) {
            let _ = self.sender.try_send((frame, permit));
        }
    }
}

/// Forwards datagrams until `stop` is canceled.
pub(super) async fn serve(
    socket: UdpSocket,
    endpoint: EndpointId,
    dialer: Arc<Dialer>,
    stop: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut queues: HashMap<SocketAddr, Queue> = HashMap::new();
    let mut flows: JoinSet<SocketAddr> = JoinSet::new();
    let mut warned = false;
    loop {
        let (frame, client) = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(ended) = flows.join_next() => {
                if let Ok(client) = ended {
                    queues.remove(&client);
                }
                warned &= queues.len() > MAX_FLOWS / 2;
                continue;
            }
            received = datagram::receive_framed(&socket) => match received {
                Ok(received) => received,
                // Some systems report ICMP errors of earlier datagrams here.
                Err(_) => continue,
            },
        };
        if queues.len() >= MAX_FLOWS && !queues.contains_key(&client) {
            if !std::mem::replace(&mut warned, true) {
                warn!(%endpoint, limit = MAX_FLOWS, "too many UDP flows; dropping datagrams from new clients");
            }
            continue;
        }
        let queue = queues.entry(client).or_insert_with(|| {
            let (sender, queued) = mpsc::channel(MAX_QUEUED);
            let (socket, endpoint, dialer) = (socket.clone(), endpoint.clone(), dialer.clone());
            flows.spawn(async move {
                flow((&socket, client), queued, &endpoint, &dialer).await;
                client
            });
            Queue { sender, bytes: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)) }
        });
        queue.offer(frame);
    }
    info!(%endpoint, "port closed");
}

async fn flow(
    (socket, client): (&Arc<UdpSocket>, SocketAddr),
    mut queued: mpsc::Receiver<Queued>,
    endpoint: &EndpointId,
    dialer: &Dialer,
) {
    let stream = match dialer.dial_udp(endpoint).await {
        Ok(stream) => stream,
        Err(e) => {
            warn!(%endpoint, error = %e, "flow refused");
            return sleep(REDIAL_DELAY).await;
        }
    };
    debug!(%endpoint, client.addr = %client, "flow opened");
    let (reader, mut writer) = tokio::io::split(stream);
    let active = Notify::new();
    let up = async {
        while let Some((frame, _permit)) = queued.recv().await {
            active.notify_one();
            if writer.write_all(&frame).await.is_err() || writer.flush().await.is_err() {
                break;
            }
        }
    };
    let down = async {
        let mut reader = BufReader::new(reader);
        while let Ok(payload) = datagram::read(&mut reader).await {
            active.notify_one();
            // A datagram that cannot be sent is lost, as on any network.
            let _ = socket.send_to(&payload, client).await;
        }
    };
    let idle = async { while timeout(IDLE_TIMEOUT, active.notified()).await.is_ok() {} };
    tokio::select! {
        () = up => {}
        () = down => {}
        () = idle => {}
    }
    let _ = timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
    debug!(%endpoint, client.addr = %client, "flow ended");
}
