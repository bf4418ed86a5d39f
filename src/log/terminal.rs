//! The default format on a terminal: text, with one short line per request.

use std::collections::HashMap;
use std::fmt::{self, Debug};

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::{text, time};

/// Longer paths are truncated.
const MAX_PATH: usize = 60;
/// The fields after the path. Most requests have none of them.
const DETAILS: [&str; 5] = ["destination", "error", "plugin_fields", "request_headers", "response_headers"];

/// Formats requests itself, and other events with `F`.
pub(super) struct Terminal<F>(pub(super) F);

#[derive(Default)]
struct Fields(HashMap<&'static str, String>);

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.0.insert(field.name(), format!("{value:.1}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

impl<S, N, F> FormatEvent<S, N> for Terminal<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, cx: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        if event.metadata().target() != "piko::access" || event.metadata().fields().field("status").is_none()
        {
            return self.0.format_event(cx, to, event);
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let [status, duration, endpoint, method, path] =
            ["status", "duration_ms", "endpoint", "method", "path"]
                .map(|name| fields.0.get(name).map_or("-", String::as_str));
        let now = time::now().to_string();
        write!(to, "{:.8}Z  ", now.rsplit('T').next().unwrap_or_default())?;
        match status.as_bytes().first() {
            Some(b'5') if to.has_ansi_escapes() => write!(to, "\x1b[31m{status}\x1b[0m")?,
            Some(b'4') if to.has_ansi_escapes() => write!(to, "\x1b[33m{status}\x1b[0m")?,
            _ => write!(to, "{status:>3}")?,
        }
        let more = if path.chars().count() > MAX_PATH { "…" } else { "" };
        let mut line = format!(" {duration:>7} ms  {endpoint}  {method} {path:.MAX_PATH$}{more}");
        line.extend(DETAILS.iter().filter_map(|name| fields.0.get(name)).flat_map(|value| ["  ", value]));
        for char in line.chars() {
            text::put(&mut to, char)?;
        }
        writeln!(to)
    }
}
