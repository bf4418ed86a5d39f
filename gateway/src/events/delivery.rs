//! Delivery of events to a webhook, as specified by Standard Webhooks (<https://www.standardwebhooks.com>).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use parking_lot::Mutex;
use piko_net::http_client::{HttpClient, HttpError, Limits, retry_after};
use piko_net::tls::LiveClientTls;
use piko_policy::share::{FairQueue, Tenant};
use piko_units::{Backoff, unix_millis};
use ring::hmac;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::record::Record;
use crate::config::{EventType, WebhookConfig};
use crate::metrics::{EventMetrics, GaugeGuard};

/// The first retry delay. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The age after which an event is no longer retried.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// Attempts for an event that the receiver rejects. Few, because it blocks the events behind it.
const MAX_REJECTIONS: u32 = 3;
/// Bytes of a response body that are read, so that the connection can be reused.
const MAX_RESPONSE: usize = 64 << 10;

/// A loaded webhook configuration.
pub(super) struct WebhookTarget {
    pub(super) uri: Uri,
    /// Names the webhook in logs and metrics. Any other part of the URL may be a credential.
    pub(super) host: String,
    pub(super) types: Vec<EventType>,
    key: hmac::Key,
    client: HttpClient,
    /// The receiver has responded with 410, and gets no more events until a reload.
    is_gone: AtomicBool,
}

/// An event that waits for delivery.
pub(super) struct Queued {
    pub(super) record: Arc<Record>,
    pub(super) since: Instant,
    pub(super) _guard: GaugeGuard,
}

/// The events of one worker.
pub(super) struct Queue {
    events: Mutex<FairQueue<Queued>>,
    pushed: Notify,
}

impl Queue {
    pub(super) fn new(capacity: usize) -> Queue {
        Queue { events: Mutex::new(FairQueue::new(capacity)), pushed: Notify::new() }
    }

    /// Returns the event that a full queue drops.
    pub(super) fn push(&self, tenant: &Tenant, event: Queued) -> Option<Queued> {
        let dropped = self.events.lock().push(tenant, event);
        self.pushed.notify_one();
        dropped
    }

    async fn next(&self) -> Queued {
        // A disabled webhook drops its events without waiting.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(event) = self.events.lock().pop() {
                return event;
            }
            self.pushed.notified().await;
        }
    }
}

/// A failed attempt.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("status {status}")]
    Status { status: StatusCode, retry_after: Option<Duration> },
    #[error("cannot build the request: {0}")]
    Request(String),
    #[error("status 410")]
    Gone,
}

impl DeliveryError {
    /// Whether the receiver is unavailable, as opposed to rejecting this event.
    fn is_transient(&self) -> bool {
        match self {
            DeliveryError::Gone | DeliveryError::Request(_) => false,
            DeliveryError::Http(_) => true,
            DeliveryError::Status { status, .. } => {
                status.is_server_error() || matches!(status.as_u16(), 408 | 429)
            }
        }
    }

    fn retry_after(&self) -> Duration {
        match self {
            DeliveryError::Status { retry_after: Some(delay), .. } => MAX_AGE.min(*delay),
            _ => Duration::ZERO,
        }
    }
}

impl WebhookTarget {
    /// An error starts with the key, relative to the webhook.
    pub(super) fn load(config: &WebhookConfig) -> Result<WebhookTarget, String> {
        let uri = config.uri().map_err(|message| format!("url: {message}"))?;
        let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        let host = format!("{}{port}", uri.host().unwrap_or_default());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &config.load_key()?);
        let tls = LiveClientTls::load(&config.tls).map_err(|error| format!("tls: {error}"))?;
        let limits = Limits { timeout: config.timeout.get(), max_body: MAX_RESPONSE };
        let client = HttpClient::new(tls, limits).without_redirects();
        Ok(WebhookTarget {
            uri,
            host,
            types: config.types.clone(),
            key,
            client,
            is_gone: AtomicBool::new(false),
        })
    }

    /// Identifies the webhook between nodes without revealing its URL.
    pub(super) fn id(&self) -> String {
        hex::encode(Sha256::digest(self.uri.to_string()))
    }

    /// Each attempt is signed anew, because receivers reject old timestamps.
    async fn send(&self, record: &Record) -> Result<(), DeliveryError> {
        if self.is_gone.load(Relaxed) {
            return Err(DeliveryError::Gone);
        }
        let body = serde_json::to_string(record).map_err(|e| DeliveryError::Request(e.to_string()))?;
        let timestamp = unix_millis() / 1000;
        let request = Request::post(self.uri.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .header("webhook-id", record.id.as_str())
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", signature(&self.key, &record.id, timestamp, &body))
            .body(Bytes::from(body))
            .map_err(|e| DeliveryError::Request(e.to_string()))?;
        let response = self.client.send_for_head(request).await?;
        match response.status() {
            status if status.is_success() => Ok(()),
            StatusCode::GONE => {
                if !self.is_gone.swap(true, Relaxed) {
                    warn!(webhook = %self.host, "webhook responded with 410: disabled until the next reload");
                }
                Err(DeliveryError::Gone)
            }
            status => Err(DeliveryError::Status { status, retry_after: retry_after(response.headers()) }),
        }
    }
}

fn signature(key: &hmac::Key, id: &str, timestamp: u64, body: &str) -> String {
    let tag = hmac::sign(key, format!("{id}.{timestamp}.{body}").as_bytes());
    format!("v1,{}", STANDARD.encode(tag))
}

/// Delivers the events of one queue in order.
pub(super) struct Worker {
    /// Loaded for each attempt, so that a retry uses a reloaded secret.
    pub(super) destination: Arc<ArcSwap<WebhookTarget>>,
    pub(super) metrics: EventMetrics,
}

impl Worker {
    /// Runs until `stop`. Returns the undelivered events in order.
    pub(super) async fn run(self, queue: Arc<Queue>, stop: CancellationToken) -> Vec<Arc<Record>> {
        let host = self.destination.load().host.clone();
        let mut undelivered = Vec::new();
        while let Some(queued) = stop.run_until_cancelled(queue.next()).await {
            let result = match stop.run_until_cancelled(self.deliver(&queued, &host)).await {
                Some(Ok(())) => "delivered",
                Some(Err(DeliveryError::Gone)) => "dropped",
                Some(Err(error)) => {
                    warn!(webhook = %host, event.id = %queued.record.id, %error, "giving up on a webhook event");
                    "failed"
                }
                None => {
                    undelivered.push(queued.record);
                    break;
                }
            };
            self.metrics.deliveries.with_label_values(&[host.as_str(), result]).inc();
        }
        undelivered.extend(std::iter::from_fn(|| queue.events.lock().pop()).map(|queued| queued.record));
        undelivered
    }

    async fn deliver(&self, queued: &Queued, host: &str) -> Result<(), DeliveryError> {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut rejections = 0;
        loop {
            let destination = self.destination.load_full();
            let Err(error) = destination.send(&queued.record).await else { return Ok(()) };
            rejections += u32::from(!error.is_transient());
            if matches!(error, DeliveryError::Gone)
                || rejections >= MAX_REJECTIONS
                || queued.since.elapsed() >= MAX_AGE
            {
                return Err(error);
            }
            let delay = backoff.next_delay();
            if delay == MIN_BACKOFF {
                warn!(webhook = %host, event.id = %queued.record.id, %error, "webhook request failed; retrying");
            } else {
                debug!(webhook = %host, event.id = %queued.record.id, %error, "webhook request failed again");
            }
            self.metrics.retries.with_label_values(&[host]).inc();
            // Jitter keeps the nodes from retrying in step.
            sleep(delay.mul_f64(0.5 + rand::random::<f64>() / 2.0).max(error.retry_after())).await;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_standard_webhooks_test_vector() {
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw".parse().unwrap();
        let key = WebhookConfig { secret, ..WebhookConfig::default() }.load_key().unwrap();
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        assert_eq!(
            signature(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, r#"{"test": 2432232314}"#),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
    }
}
