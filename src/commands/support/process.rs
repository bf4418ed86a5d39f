//! Process setup shared by commands: configuration, logging, runtimes and output.

use std::io::{IsTerminal as _, Write as _};
use std::num::NonZero;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use piko_agent::config::{AgentConfig, ForwardConfig};
use piko_config::{self as settings, Flags};
use piko_net::fd_limit;
use piko_telemetry::log::LogConfig;
use piko_units::ConfigSpec;
use tokio::runtime::Builder;
use tracing::{debug, warn};

use super::config_kind::Kind;
use super::gateway;
use crate::{log, memory};

/// Environment variable with the admin token.
pub(crate) const TOKEN_VARIABLE: &str = "PIKO_STATUS_TOKEN";

/// Environment variable with an agent's basic auth credentials.
pub(crate) const BASIC_AUTH_VARIABLE: &str = "PIKO_BASIC_AUTH";
/// Environment variable with the key that signs or verifies tokens.
pub(crate) const KEY_VARIABLE: &str = "PIKO_TOKEN_KEY";

/// How long to wait for blocking tasks after a command finishes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts the next connection, retrying on errors. For the small servers built into commands.
pub(crate) async fn accept<S, A, F>(next: impl Fn() -> F) -> S
where
    F: Future<Output = std::io::Result<(S, A)>>,
{
    loop {
        match next().await {
            Ok((stream, _)) => return stream,
            Err(e) => {
                // Most likely out of file descriptors, which free up as clients disconnect.
                debug!(error = %e, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Writes to stdout. A broken pipe, as with `head`, is not an error.
pub(crate) fn print(text: &[u8]) -> std::io::Result<()> {
    try_print(text).map(drop)
}

/// Like [`print()`], but returns false on a broken pipe so that a long-running command can exit.
pub(crate) fn try_print(text: &[u8]) -> std::io::Result<bool> {
    match std::io::stdout().write_all(text) {
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// A writer that goes through [`print()`].
pub(crate) struct Printer;

impl std::io::Write for Printer {
    fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
        print(text).map(|()| text.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Formats an error and its causes, skipping causes that an outer message already includes.
pub(crate) fn error_chain(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |message, cause| match message.as_str() {
        "" => cause,
        _ if message.contains(&cause) => message,
        _ => format!("{message}: {cause}"),
    })
}

/// Loads and validates a command's configuration.
pub(crate) fn load<T: ConfigSpec + 'static>(flags: &Flags<T>) -> anyhow::Result<T> {
    Ok(load_with_keys(flags)?.0)
}

/// Like [`load`], but also returns a snapshot of the file.
pub(crate) fn load_with_keys<T: ConfigSpec + 'static>(
    flags: &Flags<T>,
) -> anyhow::Result<(T, settings::FileKeys)> {
    settings::load_with_keys(flags).map_err(|error| load_error(flags, error))
}

/// Adds to an error of loading that the file is meant for another command, if it is.
pub(crate) fn load_error<T: ConfigSpec + 'static>(
    flags: &Flags<T>,
    error: settings::ConfigError,
) -> anyhow::Error {
    let path = flags.path().unwrap_or_default();
    let Some(command) = Kind::other_command::<T>(Path::new(&path)) else { return error.into() };
    let problem = format!("{path} is for `{command}`");
    match gateway::require(&problem) {
        Ok(()) => anyhow::Error::from(error).context(problem),
        Err(unsupported) => unsupported.into(),
    }
}

/// Initializes a long-running command: logging, core dumps, the file descriptor limit and configuration warnings.
pub(crate) fn init<T: ConfigSpec>(log: &LogConfig, flags: &Flags<T>, config: &T) {
    log::init(log, on_terminal());
    memory::protect_secrets();
    fd_limit::raise();
    if piko_net::tls::IS_AWS_LC_DISABLED {
        warn!(
            "this build has no post-quantum key exchange; to get it, install again with \
             AWS_LC_SYS_NO_JITTER_ENTROPY=1 in the environment of `cargo install`"
        );
    }
    for message in warnings(flags, config) {
        warn!("{message}");
    }
}

/// Returns the warnings about a command's configuration, including those about its flags and variables.
pub(crate) fn warnings<T: ConfigSpec>(flags: &Flags<T>, config: &T) -> Vec<String> {
    settings::warnings(flags, config, &known_variables())
}

/// The variables of all commands. Several may share an environment, and must not warn about each other's.
pub(crate) fn known_variables() -> Vec<String> {
    let mut known = [gateway::variables(), settings::variables::<AgentConfig>()].concat();
    known.extend(settings::variables::<ForwardConfig>());
    known.extend([TOKEN_VARIABLE, BASIC_AUTH_VARIABLE, KEY_VARIABLE].map(str::to_owned));
    known
}

/// Number of worker threads: `TOKIO_WORKER_THREADS`, or one per core.
pub(crate) fn threads() -> anyhow::Result<NonZero<usize>> {
    Ok(configured_threads()?.unwrap_or_else(cores))
}

fn configured_threads() -> anyhow::Result<Option<NonZero<usize>>> {
    const NAME: &str = "TOKIO_WORKER_THREADS";
    let Some(value) = std::env::var_os(NAME) else { return Ok(None) };
    let number = value.to_str().and_then(|value| value.parse().ok());
    Ok(Some(number.with_context(|| format!("{NAME} is {value:?}: must be a number above 0"))?))
}

fn cores() -> NonZero<usize> {
    std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN)
}

/// Runs a command on a multi-threaded runtime. A node's traffic runs on separate worker threads.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    run_on(Builder::new_multi_thread().worker_threads(threads()?.get()), work)
}

/// Like [`block_on`] with half the cores, for a command that shares the machine with its main workload.
pub(crate) fn block_on_half_cores<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    // Fewer threads mean fewer handoffs: about 10% more requests per second on two cores.
    let half = || NonZero::new(cores().get() / 2).unwrap_or(NonZero::<usize>::MIN);
    run_on(Builder::new_multi_thread().worker_threads(configured_threads()?.unwrap_or_else(half).get()), work)
}

/// Like [`block_on`] on the current thread, for a command that handles traffic on other threads or has none.
pub(crate) fn block_on_current_thread<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    run_on(&mut Builder::new_current_thread(), work)
}

fn run_on<T>(builder: &mut Builder, work: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = builder.enable_all().build()?;
    let output = runtime.block_on(work);
    // Dropping the runtime would wait up to 30 seconds for a plugin compilation or a DNS lookup.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(output)
}

/// Whether stderr is a terminal.
pub(crate) fn on_terminal() -> bool {
    std::io::stderr().is_terminal()
}
