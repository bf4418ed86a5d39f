//! The configured webhooks and their queues.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::delivery::{Destination, Queued, Worker};
use super::record::Record;
use crate::config::{EventType, EventsConfig};
use crate::metrics::EventMetrics;

/// Queues per webhook, each with one request in flight. A single one would limit delivery to one event per round trip.
const SHARDS: usize = 8;
/// Events per queue. Together, the queues hold the burst that follows the loss of a node with 100,000 endpoints.
const SHARD_CAPACITY: usize = 16_384;
/// How long shutdown waits for queued deliveries.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Webhooks whose files have been read, so that applying them cannot fail.
pub(crate) struct PreparedWebhooks(Vec<Destination>);

impl PreparedWebhooks {
    /// Reads secrets and TLS files. An error names the configuration key.
    pub(crate) fn load(config: &EventsConfig) -> Result<PreparedWebhooks, String> {
        let mut destinations = Vec::new();
        for (i, webhook) in config.webhooks.iter().enumerate() {
            destinations.push(Destination::load(webhook).map_err(|e| format!("events.webhooks[{i}].{e}"))?);
        }
        Ok(PreparedWebhooks(destinations))
    }
}

pub(super) struct Webhooks {
    active: Mutex<Vec<Webhook>>,
    hasher: RandomState,
    workers: TaskTracker,
    metrics: EventMetrics,
}

struct Webhook {
    destination: Arc<ArcSwap<Destination>>,
    shards: Vec<mpsc::Sender<Queued>>,
    /// Whether the last event was dropped, so that a run of drops is logged once.
    is_overflowing: bool,
    _stop: DropGuard,
}

impl Webhooks {
    pub(super) fn new(metrics: EventMetrics) -> Webhooks {
        Webhooks {
            active: Mutex::default(),
            hasher: RandomState::new(),
            workers: TaskTracker::new(),
            metrics,
        }
    }

    /// Applies a configuration. The queues of removed webhooks are discarded.
    pub(super) fn replace(&self, prepared: PreparedWebhooks) {
        let mut active = self.active.lock();
        let mut previous = std::mem::take(&mut *active);
        for destination in prepared.0 {
            let same = previous.iter().position(|webhook| webhook.destination.load().uri == destination.uri);
            active.push(match same {
                Some(index) => {
                    let webhook = previous.swap_remove(index);
                    webhook.destination.store(Arc::new(destination));
                    webhook
                }
                None => self.start(destination),
            });
        }
    }

    fn start(&self, destination: Destination) -> Webhook {
        let destination = Arc::new(ArcSwap::from_pointee(destination));
        let stop = CancellationToken::new();
        let mut shards = Vec::new();
        for _ in 0..SHARDS {
            let (sender, queue) = mpsc::channel(SHARD_CAPACITY);
            let worker = Worker { destination: destination.clone(), metrics: self.metrics.clone() };
            let stop = stop.clone();
            self.workers.spawn(async move {
                stop.run_until_cancelled(worker.run(queue)).await;
            });
            shards.push(sender);
        }
        Webhook { destination, shards, is_overflowing: false, _stop: stop.drop_guard() }
    }

    /// Queues an event for each webhook that wants it. A full queue drops it.
    pub(super) fn enqueue(&self, record: &Arc<Record>) {
        for webhook in self.active.lock().iter_mut() {
            let destination = webhook.destination.load();
            let index = self.hasher.hash_one(record.ordering_key()) as usize % SHARDS;
            let Some(shard) = webhook.shards.get(index) else { continue };
            if !EventType::selects(&destination.types, &record.kind) {
                continue;
            }
            let guard = self.metrics.event_queued();
            let queued = Queued { record: record.clone(), since: Instant::now(), _guard: guard };
            let dropped = shard.try_send(queued).is_err();
            if dropped {
                self.metrics.deliveries.with_label_values(&[destination.host.as_str(), "dropped"]).inc();
            }
            if dropped && !webhook.is_overflowing {
                warn!(webhook = %destination.host, "webhook queue is full: dropping events");
            }
            webhook.is_overflowing = dropped;
        }
    }

    /// Closes the queues, gives the workers [`FLUSH_TIMEOUT`] to empty them, and stops the workers.
    pub(super) async fn flush(&self) {
        self.active.lock().iter_mut().for_each(|webhook| webhook.shards.clear());
        self.workers.close();
        if timeout(FLUSH_TIMEOUT, self.workers.wait()).await.is_err() {
            warn!(events = self.metrics.queued.get(), "shutting down with undelivered webhook events");
        }
        self.active.lock().clear();
        self.workers.wait().await;
    }
}
