//! JSON log format, one object per line.
//!
//! The output matches tracing-subscriber's JSON format. That formatter passes every quote and comma through four layers
//! of writers, which makes the access log more than a quarter of the cost of a request.

use std::fmt::{self, Debug};

use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_log::NormalizeEvent as _;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::json::escape_controls;

/// Typical size of an access log line in bytes.
const LINE_CAPACITY: usize = 512;

/// Formats each event as a JSON object.
pub(super) struct Json;

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let time = super::time::now().to_string();
        to.write_str(&escape_controls(str::from_utf8(&line(&time, event)).map_err(|_| fmt::Error)?))
    }
}

/// Serializes an event: timestamp, level, fields and target.
fn line(time: &str, event: &Event<'_>) -> Vec<u8> {
    // Events from the `log` crate, which Pingora uses, carry their metadata in fields.
    let normalized = event.normalized_metadata();
    let metadata = normalized.as_ref().unwrap_or_else(|| event.metadata());
    let mut line = Line(Vec::with_capacity(LINE_CAPACITY));
    line.put("{", "timestamp", time);
    line.put(",", "level", metadata.level().as_str());
    event.record(&mut line);
    line.put(",", "target", metadata.target());
    line.0.extend_from_slice(b"}\n");
    line.0
}

struct Line(Vec<u8>);

impl Line {
    /// `key` is an identifier from the source code, so it needs no escaping.
    fn put(&mut self, before: &str, key: &str, value: impl Serialize) {
        for part in [before, "\"", key, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        // Writing a string or number to a `Vec` cannot fail.
        let _ = serde_json::to_writer(&mut self.0, &value);
    }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(",", field.name(), value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(",", field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(",", field.name(), value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(",", field.name(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(",", field.name(), value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.put(",", field.name(), format_args!("{value:?}"));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::fs::File;
    use std::io::Read as _;
    use std::sync::Mutex;

    use tracing_subscriber::fmt;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::Json;

    #[test]
    fn a_line_is_what_tracing_would_write() {
        let mut ours = tempfile::tempfile().unwrap();
        let mut theirs = tempfile::tempfile().unwrap();
        let into = |file: &File| Mutex::new(file.try_clone().unwrap());
        let log = tracing_subscriber::registry()
            .with(fmt::layer().with_writer(into(&ours)).event_format(Json))
            .with(
                fmt::layer().with_writer(into(&theirs)).json().flatten_event(true).with_current_span(false),
            );
        let nobody: Option<&str> = None;
        tracing::subscriber::with_default(log, || {
            let path = "/\"a\\\n\u{1b}\u{e4}";
            tracing::info!(target: "piko::access", path, by = %path, nobody, at = 1.5, bytes = 7_u64, "a {path}");
            tracing::warn!(less = -1, yes = true, what = ?Some("x"));
        });
        let read = |file: &mut File| {
            std::io::Seek::rewind(file).unwrap();
            let mut text = String::new();
            file.read_to_string(&mut text).unwrap();
            // Strip the timestamp, which differs.
            text.lines().map(|line| line.split_once(',').unwrap().1.to_owned()).collect::<Vec<_>>()
        };
        let lines = read(&mut ours);
        assert_eq!(lines, read(&mut theirs));
        assert_eq!(lines.len(), 2, "{lines:?}");
    }
}
