//! Terminal output: each request's verdict, the plugin's log lines and the node's warnings.

use std::fmt::{Debug, Write as _};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::commands::support::process;

const ACCESS: &str = "piko::access";
/// The access log fields that make up a verdict.
pub(super) const ACCESS_FIELDS: [&str; 10] =
    ["method", "path", "status", "endpoint", "plugin", "rule", "user", "error", "tries", "duration_ms"];

pub(super) fn init() {
    let filter = Targets::new()
        .with_target("piko", Level::WARN)
        // Replacing the placeholder, or editing the keys, is no cause for alarm here.
        .with_target("piko_gateway::config::weakened", LevelFilter::OFF)
        .with_target(ACCESS, Level::INFO)
        .with_target("piko_plugin_host", Level::DEBUG)
        .with_target("piko_plugin_host::host", Level::WARN);
    let _ = tracing_subscriber::registry().with(Printer).with(filter).try_init();
}

/// Prints a line. Control characters are escaped, because requests and plugins choose the text.
pub(super) fn print_line(text: &str) {
    let _ = process::print(format!("{}\n", piko_config::escape(text)).as_bytes());
}

struct Printer;

impl<S: Subscriber> Layer<S> for Printer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        if metadata.target() != ACCESS {
            print_line(&fields.log_line(*metadata.level()));
        } else if metadata.module_path().is_some_and(|module| module.starts_with("piko_gateway")) {
            // The agent logs the same request.
            print_line(&fields.verdict());
        }
    }
}

#[derive(Default)]
struct Fields(Vec<(&'static str, String)>);

impl Fields {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| *other == name).map(|(_, value)| value.as_str())
    }

    fn verdict(&self) -> String {
        let verdict = match (self.get("error"), self.get("plugin"), self.get("endpoint")) {
            (Some(code), ..) => format!("failed with {code}"),
            (None, Some(_), _) => "the plugin responded".into(),
            (None, None, _) if self.get("tries") == Some("0") => "a policy responded".into(),
            (None, None, endpoint) => format!("forwarded to {}", endpoint.unwrap_or("no endpoint")),
        };
        let [method, path, status, ms] =
            ["method", "path", "status", "duration_ms"].map(|name| self.get(name).unwrap_or("-"));
        let details = ["plugin", "rule", "user", "attempts"]
            .map(|name| self.get(name).map(|value| format!("; {name}: {value}")));
        let details = String::from_iter(details.into_iter().flatten());
        format!("{method} {path} -> {status}, {verdict} ({ms} ms{details})")
    }

    fn log_line(&self, level: Level) -> String {
        let mut line = format!("  {level} {}", self.get("message").unwrap_or_default());
        for (name, value) in self.0.iter().filter(|(name, _)| !["message", "plugin"].contains(name)) {
            let _ = write!(line, " {name}={value}");
        }
        line
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.push((field.name(), value.into()));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.push((field.name(), format!("{value:?}")));
    }
}
