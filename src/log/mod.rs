//! Log lines on stderr: JSON or logfmt for machines, words for people.

mod json;
mod logfmt;
mod text;
mod time;
mod writer;

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use piko_telemetry::log::{LogConfig, LogFormat};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use crate::colours;
pub(crate) use writer::Flush;

/// Changes the filter of the process's log.
type Set = Box<dyn Fn(&LogConfig) + Send + Sync>;

/// The process has one log, and one filter of it.
static SET: OnceLock<Set> = OnceLock::new();

/// Sets the process's log up, once its configuration is checked. `terminal`: a person reads it, unless the configuration
/// says otherwise.
pub(crate) fn init(config: &LogConfig, terminal: bool) {
    // A line that cannot be written (full disk, closed stderr) is lost, and no more than that: to tell of it on stderr
    // as well would end the thread.
    let lines = tracing_subscriber::fmt::layer().with_writer(writer::start).log_internal_errors(false);
    let lines = lines.with_timer(time::TIMER);
    let for_people = match config.format {
        LogFormat::Auto => terminal,
        LogFormat::Text => true,
        LogFormat::Json | LogFormat::Logfmt => false,
    };
    let lines: Box<dyn Layer<Registry> + Send + Sync> = if for_people {
        let colours = std::io::stderr().is_terminal() && colours::are_wanted();
        lines.fmt_fields(text::fields()).with_target(false).with_ansi(colours).boxed()
    } else if config.format == LogFormat::Logfmt {
        lines.event_format(logfmt::Logfmt).boxed()
    } else {
        lines.event_format(json::Json).boxed()
    };
    let (filter_now, handle) = reload::Layer::new(filter(config, terminal));
    // A second start in one process (tests) keeps the first log, and its filter.
    if tracing_subscriber::registry().with(lines).with(filter_now).try_init().is_ok() {
        let _ = SET.set(Box::new(move |config| drop(handle.reload(filter(config, terminal)))));
    }
}

/// Changes what the log is told, while the process runs.
pub(crate) fn set(config: &LogConfig) {
    if let Some(set) = SET.get() {
        set(config);
    }
}

fn filter(config: &LogConfig, terminal: bool) -> EnvFilter {
    let level = &config.level;
    // Third parties are heard from warn on, whatever our level: at info they are not about us. Pingora has a line at
    // error for each request that fails and each client that leaves; the access log has those, under their names. h2 and
    // rustls warn of each frame and each name that a stranger gets wrong: anybody could fill the disk.
    let mut filter = format!(
        "warn,piko={level},piko_gateway={level},piko_agent={level},piko_tunnel={level},piko_net={level},memberlist_core=error,memberlist_net=error,pingora_proxy=off,pingora_core=error,h2=error,rustls=error"
    );
    // A person reads that on the screen of `piko agent`, in words.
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
    fn subsystems_of_piko_in_go_enable_their_targets() {
        let subsystems = vec!["proxy.access".into(), "upstream".into()];
        let config = LogConfig { level: "error".into(), subsystems, ..LogConfig::default() };
        assert_eq!(config.validate(), Ok(()));
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(filter(&config, false)),
            || {
                assert!(enabled!(target: "piko::access", Level::DEBUG));
                assert!(enabled!(target: "piko_gateway::upstream::tunnel", Level::DEBUG));
                assert!(!enabled!(target: "piko_gateway::proxy", Level::DEBUG));
            },
        );
    }

    /// A thousand PING answers that nobody had asked for were a thousand lines, of any client.
    #[test]
    fn what_strangers_get_wrong_is_not_logged_piece_by_piece() {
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
