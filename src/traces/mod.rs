//! Sends spans to a collector, by OTLP. docs/observability.md, "Traces", says what is in them.

mod convert;
mod environment;
mod exporter;

use std::time::Duration;

use anyhow::Context as _;
use opentelemetry::KeyValue;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;
use piko_telemetry::traces::{Span, Traces, TracesConfig};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

/// Spans of one message: some 500 KiB at most, where collectors take 4 MiB.
const BATCH: usize = 512;

/// How long the first span of a message waits for others.
const GATHER: Duration = Duration::from_secs(1);

/// How often others are looked for meanwhile. If each span woke this task, a busy node would work more for that than for
/// the spans. They have room to wait for so long.
const NAP: Duration = Duration::from_millis(50);

/// How long a program that ends waits for the last message.
const LAST: Duration = Duration::from_secs(3);

/// What goes wrong at the collector is said at most this often.
const SAY_EVERY: Duration = Duration::from_secs(60);

/// Spans that are not sent yet.
pub(crate) struct UnsentSpans {
    traces: Traces,
    spans: Receiver<Span>,
    exporter: SpanExporter,
    /// The collector's host, for logs.
    endpoint: String,
}

/// Sends spans, until it is told to finish.
pub(crate) struct Export {
    stop: CancellationToken,
    task: AbortOnDropHandle<()>,
}

/// Traces as they are configured. `None`: there are none, and nothing is to be sent.
///
/// # Errors
/// If a file of its TLS cannot be read, or the address is none.
pub(crate) fn new(config: &TracesConfig) -> anyhow::Result<(Traces, Option<UnsentSpans>)> {
    let Some(settings) = environment::settings(config, &environment::process)? else {
        return Ok((Traces::default(), None));
    };
    let exporter = exporter::build(&settings).context("traces")?;
    let (traces, spans) = Traces::new(settings.config.sample_ratio);
    let endpoint =
        url::Url::parse(&settings.config.endpoint).context("traces")?.origin().ascii_serialization();
    Ok((traces.clone(), Some(UnsentSpans { traces, spans, exporter, endpoint })))
}

/// The effective sample ratio, for a reload.
pub(crate) fn sample_ratio(config: &TracesConfig) -> f64 {
    environment::sample_ratio(config, &environment::process)
}

impl UnsentSpans {
    /// Sends them as the program `name`, if the configuration has none, or this `instance` of it.
    pub(crate) fn start(self, config: &TracesConfig, name: &str, instance: &str) -> Export {
        let UnsentSpans { traces, spans, mut exporter, endpoint } = self;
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
        let sending = send(traces, spans, exporter, endpoint, stop.clone());
        Export { stop, task: AbortOnDropHandle::new(tokio::spawn(sending)) }
    }
}

impl Export {
    /// Sends what is there, and ends.
    pub(crate) async fn finish(self) {
        self.stop.cancel();
        if timeout(LAST, self.task).await.is_err() {
            warn!(within = ?LAST, "traces: the collector did not take the last spans");
        }
    }
}

async fn send(
    traces: Traces,
    mut spans: Receiver<Span>,
    exporter: SpanExporter,
    endpoint: String,
    stop: CancellationToken,
) {
    let (mut unsent, mut said) = (0, None::<Instant>);
    loop {
        let batch = gather(&mut spans, &stop).await;
        if batch.is_empty() {
            return;
        }
        let size = batch.len() as u64;
        let sent =
            timeout(exporter::TIMEOUT, exporter.export(batch.into_iter().map(convert::span).collect())).await;
        let failed = match sent {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("no answer".to_owned()),
        };
        let lost = traces.take_lost();
        unsent += lost + if failed.is_some() { size } else { 0 };
        if unsent > 0 && said.is_none_or(|said| said.elapsed() >= SAY_EVERY) {
            let error = failed.unwrap_or_else(|| "more spans than it took".to_owned());
            warn!(%endpoint, spans = unsent, %error, "traces: spans are lost: is the collector there, and has it room?");
            (unsent, said) = (0, Some(Instant::now()));
        }
    }
}

/// The next spans; none when there will be no more.
async fn gather(spans: &mut Receiver<Span>, stop: &CancellationToken) -> Vec<Span> {
    let mut batch = Vec::new();
    let more = async {
        spans.recv_many(&mut batch, BATCH).await;
        let until = Instant::now() + GATHER;
        while batch.len() < BATCH && Instant::now() < until && !spans.is_closed() {
            sleep(NAP).await;
            take(spans, &mut batch);
        }
    };
    if stop.run_until_cancelled(more).await.is_none() {
        take(spans, &mut batch);
    }
    batch
}

/// Those that are there, as far as a message has room.
fn take(spans: &mut Receiver<Span>, batch: &mut Vec<Span>) {
    let room = BATCH - batch.len();
    batch.extend(std::iter::from_fn(|| spans.try_recv().ok()).take(room));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn spans_of_a_second_travel_together() {
        let (traces, mut spans) = Traces::new(1.0);
        let stop = CancellationToken::new();
        let begin = || drop(traces.begin(None, || "GET".into()));
        let later = async {
            begin();
            sleep(GATHER / 2).await;
            (0..BATCH).for_each(|_| begin());
        };
        let (batch, ()) = tokio::join!(gather(&mut spans, &stop), later);
        assert_eq!(batch.len(), BATCH);
        let start = Instant::now();
        assert_eq!(gather(&mut spans, &stop).await.len(), 1, "the one that had no room");
        assert!(start.elapsed() <= GATHER + NAP);
        begin();
        stop.cancel();
        assert_eq!(gather(&mut spans, &stop).await.len(), 1, "what is there when it stops");
        assert!(gather(&mut spans, &stop).await.is_empty());
    }
}
