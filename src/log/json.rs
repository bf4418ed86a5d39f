//! Log lines as JSON.

use std::fmt;

use piko_telemetry::json;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// See [`json::line`], which is not here because this program is compiled to be small, and not to be quick.
pub(super) struct Json;

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut to: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let time = super::time::now().to_string();
        to.write_str(str::from_utf8(&json::line(&time, event)).map_err(|_| fmt::Error)?)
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
        let (mut ours, mut theirs) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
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
            // Without the time, which is not the same.
            text.lines().map(|line| line.split_once(',').unwrap().1.to_owned()).collect::<Vec<_>>()
        };
        let lines = read(&mut ours);
        assert_eq!(lines, read(&mut theirs));
        assert_eq!(lines.len(), 2, "{lines:?}");
    }
}
