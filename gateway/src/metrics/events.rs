//! Metrics of events and their delivery.

use piko_telemetry::metrics::{counters, gauge};
use prometheus::{IntCounterVec, IntGauge, Registry};

use super::gauge_guard::GaugeGuard;

#[derive(Clone)]
pub(crate) struct EventMetrics {
    pub(crate) published: IntCounterVec,
    pub(crate) deliveries: IntCounterVec,
    pub(crate) retries: IntCounterVec,
    pub(crate) queued: IntGauge,
}

impl EventMetrics {
    pub(crate) fn new(r: &Registry) -> EventMetrics {
        EventMetrics {
            published: counters(r, "piko_events_published_total", "Events published by this node", &["type"]),
            deliveries: counters(
                r,
                "piko_events_webhook_deliveries_total",
                "Events for webhooks; `result` is `delivered`, `failed` (no retries left) or `dropped` (queue full)",
                &["host", "result"],
            ),
            retries: counters(
                r,
                "piko_events_webhook_retries_total",
                "Failed webhook requests that will be retried",
                &["host"],
            ),
            queued: gauge(r, "piko_events_webhook_queued", "Events waiting for delivery, over all webhooks"),
        }
    }

    /// Counts a queued event until the guard drops.
    pub(crate) fn event_queued(&self) -> GaugeGuard {
        GaugeGuard::new(&self.queued)
    }
}
