//! Trace sampling and span recording.
//!
//! ```text
//!  request ──[`Traces::begin`]──► [`Recording`] ──ends──► bounded channel ──► the program's exporter
//! ```
//! Recording never blocks: if the channel is full, the span is dropped and counted. A program that embeds an agent can
//! drain the channel with its own exporter.

mod config;
mod context;
mod span;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use http::HeaderValue;
use smol_str::SmolStr;
use tokio::sync::mpsc;

pub use config::{TracesConfig, TracesProtocol};
pub use context::{Context, TRACEPARENT};
pub use span::{Attribute, Event, Kind, Parent, Span, Value};

/// Maximum spans queued for the exporter, about 1 KiB each. Bounds memory use, since a client can request tracing for
/// every request.
const QUEUE_CAPACITY: usize = 4_096;

/// Maximum length of a text attribute in bytes. Clients control some of them.
const MAX_ATTRIBUTE_LEN: usize = 1_024;

/// Preallocated attributes, enough for most spans.
const ATTRIBUTE_CAPACITY: usize = 12;

/// A handle for recording spans. Cheap to clone, and disabled by default.
#[derive(Debug, Clone, Default)]
pub struct Traces(Option<Arc<Sink>>);

#[derive(Debug)]
struct Sink {
    /// A trace is sampled if the lower half of its ID is below this, so programs with the same ratio agree.
    threshold: AtomicU64,
    sender: mpsc::Sender<Span>,
    lost: AtomicU64,
}

impl Traces {
    /// Samples `ratio` (0 to 1) of the requests without a sampling decision. The receiver gets the finished spans.
    pub fn new(ratio: f64) -> (Traces, mpsc::Receiver<Span>) {
        let (sender, spans) = mpsc::channel(QUEUE_CAPACITY);
        let traces =
            Traces(Some(Arc::new(Sink { threshold: AtomicU64::new(0), sender, lost: AtomicU64::new(0) })));
        traces.set_ratio(ratio);
        (traces, spans)
    }

    /// Changes the sampling ratio.
    pub fn set_ratio(&self, ratio: f64) {
        if let Some(sink) = &self.0 {
            // The cast saturates.
            sink.threshold.store((ratio * u64::MAX as f64) as u64, Relaxed);
        }
    }

    /// The number of spans dropped since the last call.
    pub fn take_lost(&self) -> u64 {
        self.0.as_ref().map_or(0, |sink| sink.lost.swap(0, Relaxed))
    }

    /// Whether tracing is enabled.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a server span under `caller` ([`Context::of`]), or a new trace without one. Returns `None` if the request
    /// is not sampled; `name` is then not called.
    pub fn begin(&self, caller: Option<Context>, name: impl FnOnce() -> SmolStr) -> Option<Recording> {
        if caller.is_some() {
            return self.join(caller, name);
        }
        let sink = self.0.as_ref()?;
        let low = rand::random::<u64>();
        (low < sink.threshold.load(Relaxed))
            .then(|| Recording::new(sink, Context::root(low), None, Kind::Server, name()))
    }

    /// Like [`Traces::begin`], but never starts a new trace. For requests whose sampling a node has already decided.
    pub fn join(&self, caller: Option<Context>, name: impl FnOnce() -> SmolStr) -> Option<Recording> {
        let sink = self.0.as_ref()?;
        let caller = caller.filter(|caller| caller.sampled)?;
        let parent = Parent { span: caller.span, remote: true };
        Some(Recording::new(sink, caller.child(), Some(parent), Kind::Server, name()))
    }
}

/// A span in progress. It ends when dropped, including when its task is canceled.
#[derive(Debug)]
pub struct Recording {
    sink: Arc<Sink>,
    span: Box<Span>,
}

impl Recording {
    fn new(
        sink: &Arc<Sink>,
        context: Context,
        parent: Option<Parent>,
        kind: Kind,
        name: SmolStr,
    ) -> Recording {
        let now = SystemTime::now();
        let span = Span {
            context,
            parent,
            kind,
            name,
            start: now,
            end: now,
            attributes: Vec::with_capacity(ATTRIBUTE_CAPACITY),
            events: Vec::new(),
            failure: None,
        };
        Recording { sink: sink.clone(), span: Box::new(span) }
    }

    /// Starts a child span for an outgoing request.
    pub fn ask(&self, name: &str) -> Recording {
        let context = self.span.context.child();
        let parent = Parent { span: self.span.context.span, remote: false };
        Recording::new(&self.sink, context, Some(parent), Kind::Client, name.into())
    }

    /// The `traceparent` value to send to the next hop.
    pub fn traceparent(&self) -> HeaderValue {
        self.span.context.write()
    }

    /// Adds an attribute if `value` is `Some`. Long text is truncated.
    pub fn set(&mut self, name: &'static str, value: Option<impl Into<Value>>) {
        let Some(value) = value else { return };
        let mut value = value.into();
        if let Value::Text(text) = &mut value
            && text.len() > MAX_ATTRIBUTE_LEN
        {
            *text = text[..text.floor_char_boundary(MAX_ATTRIBUTE_LEN)].into();
        }
        self.span.attributes.push((name, value));
    }

    /// Sets an address and a port attribute from `host`, `host:port` or a URL. The semantic conventions keep them apart.
    pub fn set_address(&mut self, [address, port]: [&'static str; 2], text: &str) {
        let authority = text.split_once("://").and_then(|(_, rest)| rest.split('/').next()).unwrap_or(text);
        let split = authority.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':'));
        let (host, number) = split.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?))).unzip();
        self.set(address, Some(host.unwrap_or(authority).trim_matches(['[', ']'])));
        self.set(port, number);
    }

    /// Records an event at the offset `after` from the span's start.
    pub fn event(&mut self, name: &'static str, after: Duration, attributes: Vec<Attribute>) {
        let at = self.span.start + after;
        self.span.events.push(Event { name, at, attributes });
    }

    /// Marks the span as failed with this error code.
    pub fn fail(&mut self, code: &'static str) {
        self.span.failure = Some(code);
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        let span = &mut *self.span;
        let ended = Span {
            end: SystemTime::now().max(span.start),
            name: std::mem::take(&mut span.name),
            attributes: std::mem::take(&mut span.attributes),
            events: std::mem::take(&mut span.events),
            ..*span
        };
        if self.sink.sender.try_send(ended).is_err() {
            self.sink.lost.fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(traceparent: &'static str) -> Option<Context> {
        Context::of(&[(TRACEPARENT, HeaderValue::from_static(traceparent))].into_iter().collect())
    }

    #[test]
    fn caller_decision_overrides_sample_ratio() {
        let (traces, mut spans) = Traces::new(0.0);
        let name = || "GET".into();
        let sampled = with("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01");
        for begin in [Traces::begin, Traces::join] {
            let recording = begin(&traces, sampled, name).expect("the caller wants it");
            let propagated = [(TRACEPARENT, recording.traceparent())].into_iter().collect();
            drop(recording);
            let span = spans.try_recv().expect("it has ended");
            assert_eq!(Some(span.context), Context::of(&propagated));
            assert_eq!(span.context.trace, 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736);
            assert_eq!(span.parent, Some(Parent { span: 0x00f0_67aa_0ba9_02b7, remote: true }));
        }
        assert!(traces.begin(None, name).is_none(), "the ratio says no");

        let (all, _spans) = Traces::new(1.0);
        let unsampled = with("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00");
        assert!(all.begin(unsampled, name).is_none(), "the caller does not want it");
        assert!(all.begin(None, name).is_some());
        assert!(all.join(None, name).is_none(), "join never starts a trace");
        assert!(Traces::default().begin(sampled, name).is_none());
    }

    #[test]
    fn sampled_fraction_matches_ratio() {
        let (traces, _spans) = Traces::new(0.25);
        let is_traced = |_: &u32| traces.begin(None, || "GET".into()).is_some();
        let traced = (0..4_000).filter(is_traced).count();
        // 1,000 expected; six standard deviations are 164.
        assert!((836..1_164).contains(&traced), "{traced} of 4,000");
    }

    #[test]
    fn child_spans_link_to_parent_and_full_queue_drops_spans() {
        let (traces, mut spans) = Traces::new(1.0);
        let mut root = traces.begin(None, || "GET".into()).expect("all are traced");
        let mut child = root.ask("tunnel");
        child.fail("no_upstream");
        let long = "ä".repeat(MAX_ATTRIBUTE_LEN);
        root.set("user_agent.original", Some(long.as_str()));
        root.set("none", None::<&str>);
        root.event("plugin", Duration::from_millis(3), Vec::new());
        drop(child);
        drop(root);
        let child = spans.try_recv().expect("ended");
        let root = spans.try_recv().expect("ended");
        assert_eq!(child.parent, Some(Parent { span: root.context.span, remote: false }));
        assert_eq!((child.kind, child.failure), (Kind::Client, Some("no_upstream")));
        assert_eq!((root.kind, root.failure, root.parent), (Kind::Server, None, None));
        assert_eq!(root.events[0].at, root.start + Duration::from_millis(3));
        assert_eq!(
            root.attributes,
            [("user_agent.original", "ä".repeat(MAX_ATTRIBUTE_LEN / 2).as_str().into())]
        );

        for _ in 0..QUEUE_CAPACITY + 5 {
            drop(traces.begin(None, || "GET".into()));
        }
        assert_eq!((traces.take_lost(), traces.take_lost()), (5, 0));
    }

    #[test]
    fn addresses_and_ports_are_separate_attributes() {
        for (text, host, port) in [
            ("a.example:8000", "a.example", Some(8000)),
            ("https://a.example:8443/base", "a.example", Some(8443)),
            ("[::1]:80", "::1", Some(80)),
            ("2001:db8::80", "2001:db8::80", None),
            ("a.example", "a.example", None),
        ] {
            let (traces, _spans) = Traces::new(1.0);
            let mut recording = traces.begin(None, || "GET".into()).expect("everything is sampled");
            recording.set_address(["address", "port"], text);
            let port = port.map(|port| ("port", Value::Number(port)));
            let expected: Vec<_> = [("address", host.into())].into_iter().chain(port).collect();
            assert_eq!(recording.span.attributes, expected, "{text}");
        }
    }
}
