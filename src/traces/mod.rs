//! OTLP span export. See docs/operate/tracing.md for the contents of the spans.

mod convert;
mod environment;
mod exporter;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Context as _;
use opentelemetry::KeyValue;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;
use piko_net::LogThrottle;
use piko_telemetry::traces::{Span, Traces, TracesConfig};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

/// Maximum spans per batch: about 500 KiB, well below the 4 MiB that collectors accept.
const MAX_BATCH: usize = 512;

/// How long the first span of a batch waits for more.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Poll interval while a batch fills; the queue is large enough to cover it. Waking for every span would cost a busy
/// node more than the spans themselves.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long shutdown waits for the final batch.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Minimum interval between warnings about dropped spans.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The span queue and its exporter, before the export task starts.
pub(crate) struct UnsentSpans {
    traces: Traces,
    spans: Receiver<Span>,
    exporter: SpanExporter,
    /// The collector's host, for logs.
    endpoint: String,
    /// The spans that the collector has rejected since the last export.
    rejected: Arc<AtomicU64>,
}

/// Handle to the export task.
pub(crate) struct Export {
    stop: CancellationToken,
    task: AbortOnDropHandle<()>,
}

/// Sets up tracing. The second value is `None` if tracing is off.
///
/// # Errors
/// If a TLS file is unreadable or the endpoint is invalid.
pub(crate) fn new(config: &TracesConfig) -> anyhow::Result<(Traces, Option<UnsentSpans>)> {
    let Some(settings) = environment::settings(config, &environment::process)? else {
        return Ok((Traces::default(), None));
    };
    let rejected = Arc::<AtomicU64>::default();
    let exporter = exporter::build(&settings, rejected.clone()).context("traces")?;
    let (traces, spans) = Traces::new(settings.config.sample_ratio);
    let endpoint =
        url::Url::parse(&settings.config.endpoint).context("traces")?.origin().ascii_serialization();
    Ok((traces.clone(), Some(UnsentSpans { traces, spans, exporter, endpoint, rejected })))
}

/// The effective sample ratio, for a reload.
pub(crate) fn sample_ratio(config: &TracesConfig) -> f64 {
    environment::sample_ratio(config, &environment::process)
}

impl UnsentSpans {
    /// Starts the export task. `name` is the default `service.name`, and `instance` the `service.instance.id`.
    pub(crate) fn start(self, config: &TracesConfig, name: &str, instance: &str) -> Export {
        let UnsentSpans { traces, spans, mut exporter, endpoint, rejected } = self;
        let defaults = [
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", instance.to_owned()),
        ];
        let configured = environment::resource(config, &environment::process);
        let resource = Resource::builder_empty().with_service_name(name.to_owned()).with_attributes(defaults);
        let resource =
            resource.with_attributes(configured.into_iter().map(|(key, value)| KeyValue::new(key, value)));
        exporter.set_resource(&resource.build());
        let stop = CancellationToken::new();
        let sending = send(traces, spans, exporter, endpoint, rejected, stop.clone());
        Export { stop, task: AbortOnDropHandle::new(tokio::spawn(sending)) }
    }
}

impl Export {
    /// Flushes the queued spans and stops the task.
    pub(crate) async fn finish(self) {
        self.stop.cancel();
        if timeout(FLUSH_TIMEOUT, self.task).await.is_err() {
            warn!(within = ?FLUSH_TIMEOUT, "traces: timed out exporting the final spans");
        }
    }
}

async fn send(
    traces: Traces,
    mut spans: Receiver<Span>,
    exporter: SpanExporter,
    endpoint: String,
    rejected: Arc<AtomicU64>,
    stop: CancellationToken,
) {
    let mut unsent = 0;
    let warnings = LogThrottle::new(WARN_INTERVAL);
    loop {
        let batch = next_batch(&mut spans, &stop).await;
        if batch.is_empty() {
            return;
        }
        let size = batch.len() as u64;
        let sent =
            timeout(exporter::TIMEOUT, exporter.export(batch.into_iter().map(convert::span).collect())).await;
        let (dropped, failed) = match (sent, rejected.swap(0, Relaxed)) {
            (Ok(Ok(())), 0) => (0, None),
            (Ok(Ok(())), rejected) => (rejected.min(size), Some("the collector rejected them".to_owned())),
            (Ok(Err(error)), _) => (size, Some(error.to_string())),
            (Err(_), _) => (size, Some("timed out".to_owned())),
        };
        unsent += traces.take_lost() + dropped;
        if unsent > 0 && warnings.should_log() {
            let error = failed.unwrap_or_else(|| "export queue is full".to_owned());
            warn!(%endpoint, spans = unsent, %error, "traces: dropped spans; check that the collector is reachable and not overloaded");
            unsent = 0;
        }
    }
}

/// Collects the next batch. It is empty once there are no more spans.
async fn next_batch(spans: &mut Receiver<Span>, stop: &CancellationToken) -> Vec<Span> {
    let mut batch = Vec::new();
    let more = async {
        spans.recv_many(&mut batch, MAX_BATCH).await;
        let until = Instant::now() + BATCH_DELAY;
        while batch.len() < MAX_BATCH && Instant::now() < until && !spans.is_closed() {
            sleep(POLL_INTERVAL).await;
            fill_batch(spans, &mut batch);
        }
    };
    if stop.run_until_cancelled(more).await.is_none() {
        fill_batch(spans, &mut batch);
    }
    batch
}

/// Moves queued spans into `batch` until it is full.
fn fill_batch(spans: &mut Receiver<Span>, batch: &mut Vec<Span>) {
    let room = MAX_BATCH - batch.len();
    batch.extend(std::iter::from_fn(|| spans.try_recv().ok()).take(room));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn batches_spans_within_the_delay() {
        let (traces, mut spans) = Traces::new(1.0);
        let stop = CancellationToken::new();
        let begin = || drop(traces.begin(None, || "GET".into()));
        let later = async {
            begin();
            sleep(BATCH_DELAY / 2).await;
            for _ in 0..MAX_BATCH {
                begin();
            }
        };
        let (batch, ()) = tokio::join!(next_batch(&mut spans, &stop), later);
        assert_eq!(batch.len(), MAX_BATCH);
        let start = Instant::now();
        assert_eq!(next_batch(&mut spans, &stop).await.len(), 1, "the span that did not fit");
        assert!(start.elapsed() <= BATCH_DELAY + POLL_INTERVAL);
        begin();
        stop.cancel();
        assert_eq!(next_batch(&mut spans, &stop).await.len(), 1, "queued spans are flushed on stop");
        assert!(next_batch(&mut spans, &stop).await.is_empty());
    }
}
