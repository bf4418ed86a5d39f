//! Logging to stderr as JSON, logfmt or text.

mod json;
mod logfmt;
mod terminal;
mod text;
mod time;
mod writer;

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use piko_telemetry::log::{LogConfig, LogFormat};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use crate::color;
pub(crate) use writer::Flush;

/// Replaces the global log filter.
type SetFilter = Box<dyn Fn(&LogConfig) + Send + Sync>;

/// Set once by [`init`].
static SET_FILTER: OnceLock<SetFilter> = OnceLock::new();

/// Initializes logging from a validated configuration. `terminal` selects the text format if the format is `auto`.
pub(crate) fn init(config: &LogConfig, terminal: bool) {
    // Drop lines that cannot be written (full disk, closed stderr). Reporting that on stderr would panic the thread.
    let lines = tracing_subscriber::fmt::layer().with_writer(writer::start).log_internal_errors(false);
    let lines = lines.with_timer(time::TIMER);
    let is_text = match config.format {
        LogFormat::Auto => terminal,
        LogFormat::Text => true,
        LogFormat::Json | LogFormat::Logfmt => false,
    };
    let lines: Box<dyn Layer<Registry> + Send + Sync> = if is_text {
        let colours = std::io::stderr().is_terminal() && color::is_enabled();
        let lines = lines.fmt_fields(text::fields()).with_target(false).with_ansi(colours);
        if config.format == LogFormat::Auto {
            lines.map_event_format(terminal::Terminal).boxed()
        } else {
            lines.boxed()
        }
    } else if config.format == LogFormat::Logfmt {
        lines.event_format(logfmt::Logfmt).boxed()
    } else {
        lines.event_format(json::Json).boxed()
    };
    let (filter_now, handle) = reload::Layer::new(filter(config, terminal));
    // A second call in one process, as in tests, keeps the first subscriber and its filter.
    if tracing_subscriber::registry().with(lines).with(filter_now).try_init().is_ok() {
        let _ = SET_FILTER.set(Box::new(move |config| drop(handle.reload(filter(config, terminal)))));
    }
}

/// Updates the log filter at runtime.
pub(crate) fn set(config: &LogConfig) {
    if let Some(set) = SET_FILTER.get() {
        set(config);
    }
}

fn filter(config: &LogConfig, terminal: bool) -> EnvFilter {
    let level = &config.level;
    // Dependencies log at warn and above, regardless of the configured level. Pingora logs an error for every failed
    // request and client disconnect, which the access log already covers. h2 and rustls warn about every invalid frame
    // or server name, which would let any client fill the disk.
    let mut filter = format!(
        "warn,piko={level},piko_gateway={level},piko_agent={level},piko_tunnel={level},piko_net={level},memberlist_core=error,memberlist_net=error,pingora_proxy=off,pingora_core=error,h2=error,rustls=error"
    );
    // On a terminal, `piko agent` prints these events itself.
    if terminal && level == "info" {
        filter.push_str(",piko_agent::agent=off,piko_agent::run=off,piko_agent::supervisor=off");
    }
    for subsystem in config.targets() {
        filter.push_str(&format!(",{subsystem}=debug"));
    }
    EnvFilter::try_new(&filter).unwrap_or_else(|_| EnvFilter::new("info"))
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn modules_of_earlier_releases_enable_their_targets() {
        for (module, expected) in [
            ("piko_gateway::policy::auth", "piko_policy"),
            ("piko_gateway::upstream::lanes", "piko_gateway::upstream::session"),
            ("piko_gateway::upstream::tunnel::listeners", "piko_gateway::upstream"),
        ] {
            let config = LogConfig { subsystems: vec![module.into()], ..LogConfig::default() };
            assert!(config.targets().any(|target| target == expected), "{module}");
        }
    }

    #[test]
    fn subsystems_of_piko_in_go_enable_their_targets() {
        let subsystems = vec!["proxy.access".into(), "upstream".into()];
        let config = LogConfig { level: "error".into(), subsystems, ..LogConfig::default() };
        assert_eq!(config.validate(), Ok(()));
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(filter(&config, false)),
            || {
                assert!(enabled!(target: "piko::access", Level::DEBUG));
                assert!(enabled!(target: "piko_gateway::upstream::session", Level::DEBUG));
                assert!(!enabled!(target: "piko_gateway::proxy", Level::DEBUG));
            },
        );
    }

    /// A client must not be able to flood the log, for example with unsolicited PING acknowledgments.
    #[test]
    fn client_protocol_errors_are_not_logged() {
        let log = tracing_subscriber::registry().with(filter(&LogConfig::default(), false));
        tracing::subscriber::with_default(log, || {
            assert!(!enabled!(target: "h2::proto::ping_pong", Level::WARN));
            assert!(!enabled!(target: "rustls::msgs::handshake", Level::WARN));
            assert!(
                enabled!(target: "wasmtime", Level::WARN) && enabled!(target: "piko::access", Level::INFO)
            );
        });
    }
}
