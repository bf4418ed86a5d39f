//! The configured webhooks and their queues.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use super::delivery::{Queue, Queued, WebhookTarget, Worker};
use super::record::Record;
use crate::config::{EventType, EventsConfig};
use crate::metrics::EventMetrics;

/// Queues per webhook, each with one request in flight. A single one would limit delivery to one event per round trip.
const SHARDS: usize = 8;
/// Events per queue. Together, the queues hold the burst that follows the loss of a node with 100,000 endpoints.
const SHARD_CAPACITY: usize = 16_384;
/// How long shutdown waits for queued deliveries.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Webhooks whose files have been read, so that applying them cannot fail.
pub(crate) struct PreparedWebhooks(Vec<WebhookTarget>);

impl PreparedWebhooks {
    /// Reads secrets and TLS files. An error names the configuration key.
    pub(crate) fn load(config: &EventsConfig) -> Result<PreparedWebhooks, String> {
        let mut destinations = Vec::new();
        for (i, webhook) in config.webhooks.iter().enumerate() {
            destinations.push(WebhookTarget::load(webhook).map_err(|e| format!("events.webhooks[{i}].{e}"))?);
        }
        Ok(PreparedWebhooks(destinations))
    }
}

pub(super) struct Webhooks {
    active: Mutex<Vec<Webhook>>,
    /// The tasks that collect the events of stopped workers. They outlive a canceled [`Webhooks::flush`].
    stopping: tokio::sync::Mutex<VecDeque<JoinHandle<Option<Undelivered>>>>,
    /// The events that the next [`Webhooks::flush`] returns first.
    kept: Mutex<Vec<Undelivered>>,
    hasher: RandomState,
    metrics: EventMetrics,
}

struct Webhook {
    destination: Arc<ArcSwap<WebhookTarget>>,
    shards: Vec<Arc<Queue>>,
    /// Whether the last event was dropped, so that a run of drops is logged once.
    is_overflowing: bool,
    workers: Vec<JoinHandle<Vec<Arc<Record>>>>,
    stop: DropGuard,
}

/// The events that a webhook has not received, in order.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Undelivered {
    /// The [`WebhookTarget::id`].
    pub(super) webhook: String,
    pub(super) records: Vec<Arc<Record>>,
}

impl Webhooks {
    pub(super) fn new(metrics: EventMetrics) -> Webhooks {
        Webhooks {
            active: Mutex::default(),
            stopping: Default::default(),
            kept: Mutex::default(),
            hasher: RandomState::new(),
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
                None => self.start(Arc::new(ArcSwap::from_pointee(destination))),
            });
        }
    }

    fn start(&self, destination: Arc<ArcSwap<WebhookTarget>>) -> Webhook {
        let stop = CancellationToken::new();
        let mut shards = Vec::new();
        let mut workers = Vec::new();
        for _ in 0..SHARDS {
            let queue = Arc::new(Queue::new(SHARD_CAPACITY));
            let worker = Worker { destination: destination.clone(), metrics: self.metrics.clone() };
            workers.push(tokio::spawn(worker.run(queue.clone(), stop.clone())));
            shards.push(queue);
        }
        Webhook { destination, shards, is_overflowing: false, workers, stop: stop.drop_guard() }
    }

    /// Queues an event for each webhook that wants it.
    pub(super) fn enqueue(&self, record: &Arc<Record>) {
        for webhook in self.active.lock().iter_mut() {
            self.push(webhook, record);
        }
    }

    /// Queues the events of another node or an earlier run. Returns `false` if this node does not have that webhook.
    pub(super) fn adopt(&self, undelivered: &Undelivered) -> bool {
        let mut active = self.active.lock();
        let same = active.iter_mut().find(|webhook| webhook.destination.load().id() == undelivered.webhook);
        let Some(webhook) = same else { return false };
        for record in &undelivered.records {
            self.push(webhook, record);
        }
        true
    }

    /// A full queue drops the newest event of the tenant with most.
    fn push(&self, webhook: &mut Webhook, record: &Arc<Record>) {
        let destination = webhook.destination.load();
        let (tenant, subject) = record.ordering_key();
        let index = self.hasher.hash_one((&tenant, subject)) as usize % SHARDS;
        let Some(shard) = webhook.shards.get(index) else { return };
        if !EventType::selects(&destination.types, &record.kind) {
            return;
        }
        let guard = self.metrics.event_queued();
        let queued = Queued { record: record.clone(), since: Instant::now(), _guard: guard };
        let dropped = shard.push(&tenant, queued).is_some();
        if dropped {
            self.metrics.deliveries.with_label_values(&[destination.host.as_str(), "dropped"]).inc();
        }
        if dropped && !webhook.is_overflowing {
            warn!(webhook = %destination.host, "webhook queue is full: dropping events");
        }
        webhook.is_overflowing = dropped;
    }

    /// Gives the workers [`FLUSH_TIMEOUT`] to empty the queues, and removes the events that remain. It is cancel safe:
    /// the next call returns what a canceled one had removed.
    pub(super) async fn flush(&self) -> Vec<Undelivered> {
        let emptied = async {
            while self.metrics.queued.get() > 0 {
                sleep(FLUSH_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, emptied).await;

        let mut stopping = self.stopping.lock().await;
        stopping.extend(self.restart_all());
        while let Some(task) = stopping.front_mut() {
            let remaining = task.await.ok().flatten();
            stopping.pop_front();
            self.kept.lock().extend(remaining);
        }
        std::mem::take(&mut *self.kept.lock())
    }

    /// Gives each webhook new workers with empty queues. Returns the tasks that collect the events of the old ones.
    fn restart_all(&self) -> Vec<JoinHandle<Option<Undelivered>>> {
        let mut tasks = Vec::new();
        for webhook in self.active.lock().iter_mut() {
            let fresh = self.start(webhook.destination.clone());
            let old = std::mem::replace(webhook, fresh);
            tasks.push(tokio::spawn(old.stop()));
        }
        tasks
    }

    /// Takes back flushed events that no other node has accepted.
    pub(super) fn keep(&self, all: Vec<Undelivered>) {
        self.kept.lock().extend(all);
    }

    /// Flushes the queues, stops delivery, and returns the events that remain.
    pub(super) async fn close(&self) -> Vec<Undelivered> {
        let flushed = self.flush().await;
        self.active.lock().clear();
        flushed
    }
}

impl Webhook {
    /// Stops the workers, and returns the events that they have not delivered, if there are any.
    async fn stop(self) -> Option<Undelivered> {
        drop(self.stop);
        let records: Vec<_> = join_all(self.workers).await.into_iter().flatten().flatten().collect();
        if records.is_empty() {
            return None;
        }
        Some(Undelivered { webhook: self.destination.load().id(), records })
    }
}
