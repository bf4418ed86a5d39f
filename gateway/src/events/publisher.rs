//! The handle through which a node publishes and reads its events.

use std::sync::Arc;

use parking_lot::Mutex;
use piko_cluster::Transition;
use piko_wire::NodeId;
use prometheus::Registry;

use super::log::{Log, Page, Selection};
use super::record::{Event, Record};
use super::spool::Spool;
use super::webhooks::{PreparedWebhooks, Webhooks};
use crate::metrics::EventMetrics;

/// A node's events. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Events(Arc<Inner>);

struct Inner {
    node: NodeId,
    log: Mutex<Log>,
    webhooks: Webhooks,
    spool: Spool,
    metrics: EventMetrics,
}

impl Events {
    /// Starts delivery on the current runtime.
    pub(crate) fn new(node: NodeId, webhooks: PreparedWebhooks, spool: Spool, registry: &Registry) -> Events {
        let metrics = EventMetrics::new(registry);
        let log = Mutex::new(Log::new());
        let events =
            Events(Arc::new(Inner { node, log, webhooks: Webhooks::new(metrics.clone()), spool, metrics }));
        events.reload(webhooks);
        events
    }

    /// Resumes the deliveries of the last run. Call it once the node's start cannot fail.
    pub(crate) fn resume(&self) {
        self.0.spool.restore(&self.0.webhooks);
    }

    /// Stops delivery, and saves what is undelivered.
    pub(super) async fn close(&self) {
        self.0.spool.save(self.0.webhooks.close().await).await;
    }

    /// Replaces the webhooks. One whose URL is unchanged keeps its queue.
    pub(crate) fn reload(&self, webhooks: PreparedWebhooks) {
        self.0.webhooks.replace(webhooks);
    }

    /// Publishes an event without waiting for its delivery. Call it on one node only.
    pub(crate) fn publish(&self, event: Event) {
        self.append(Record::of_event(event, &self.0.node));
    }

    pub(super) fn publish_transition(&self, transition: &Transition) {
        self.append(Record::of_transition(transition, &self.0.node));
    }

    /// Reads this node's recent events.
    pub(crate) fn read(&self, selection: &Selection) -> Page {
        self.0.log.lock().read(selection)
    }

    pub(super) fn webhooks(&self) -> &Webhooks {
        &self.0.webhooks
    }

    fn append(&self, record: Record) {
        let record = Arc::new(record);
        self.0.metrics.published.with_label_values(&[record.kind.as_str()]).inc();
        self.0.webhooks.enqueue(&record);
        self.0.log.lock().append(record);
    }
}
