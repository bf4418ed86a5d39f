//! What commands share: how they get their configuration, their threads and their output.

use std::io::{IsTerminal as _, Write as _};
use std::num::NonZero;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use piko_agent::config::{AgentConfig, ForwardConfig};
use piko_config::{self as settings, Flags};
use piko_gateway::config::Config;
use piko_net::fd_limit;
use piko_telemetry::log::LogConfig;
use piko_units::ConfigSpec;
use tokio::runtime::Builder;
#[cfg(unix)]
use tracing::debug;
use tracing::warn;

use crate::commands::kind::Kind;
use crate::{log, memory};

/// Holds a token for the admin port.
pub(super) const TOKEN_VARIABLE: &str = "PIKO_STATUS_TOKEN";

/// Holds what an agent's clients log in with.
pub(super) const LOGIN_VARIABLE: &str = "PIKO_BASIC_AUTH";
/// Holds the key that signs tokens, or checks them.
pub(super) const KEY_VARIABLE: &str = "PIKO_TOKEN_KEY";

/// How long what still runs on threads of its own may go on when a command is done.
const LAST: Duration = Duration::from_secs(1);

/// How long nobody is accepted after that has failed.
#[cfg(unix)]
const NAP: Duration = Duration::from_millis(100);

/// The next connection to a small service that a command runs itself.
#[cfg(unix)]
pub(super) async fn accept<S, A, F>(next: impl Fn() -> F) -> S
where
    F: Future<Output = std::io::Result<(S, A)>>,
{
    loop {
        match next().await {
            Ok((stream, _)) => return stream,
            Err(e) => {
                // Most likely clients hold all descriptors of the process. They give them back.
                debug!(error = %e, "cannot accept a connection");
                tokio::time::sleep(NAP).await;
            }
        }
    }
}

/// Writes to stdout. A reader that has had enough, as `head` has, is no failure.
pub(super) fn print(text: &[u8]) -> std::io::Result<()> {
    print_on(text).map(drop)
}

/// The same for a command that goes on. Returns false where nobody reads any more: it can end.
pub(super) fn print_on(text: &[u8]) -> std::io::Result<bool> {
    match std::io::stdout().write_all(text) {
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// The same for a command that writes piece by piece.
pub(super) struct Printer;

impl std::io::Write for Printer {
    fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
        print(text).map(|()| text.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The whole chain of an error. Most of ours tell their cause themselves: it is not said twice.
pub(super) fn error_chain(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |told, cause| match told.as_str() {
        "" => cause,
        _ if told.contains(&cause) => told,
        _ => format!("{told}: {cause}"),
    })
}

/// The configuration of a command, complete and checked.
pub(super) fn load<T: ConfigSpec + 'static>(flags: &Flags<T>) -> anyhow::Result<T> {
    settings::load(flags).map_err(|error| {
        let path = flags.path().unwrap_or_default();
        match Kind::other_command::<T>(Path::new(&path)) {
            Some(command) => anyhow::Error::from(error).context(format!("{path} is for `{command}`")),
            None => error.into(),
        }
    })
}

/// What a command that stays does before anything else, its configuration in hand.
pub(super) fn begin<T: ConfigSpec>(log: &LogConfig, flags: &Flags<T>, config: &T) {
    log::init(log, on_terminal());
    memory::keep_private();
    fd_limit::raise();
    // One environment may serve several commands.
    let mut known = [settings::variables::<Config>(), settings::variables::<AgentConfig>()].concat();
    known.extend(settings::variables::<ForwardConfig>());
    known.extend([TOKEN_VARIABLE, LOGIN_VARIABLE, KEY_VARIABLE].map(str::to_owned));
    settings::warnings(flags, config, &known).iter().for_each(|told| warn!("{told}"));
}

/// Threads for what the machine is there for: one a core, or as many as `TOKIO_WORKER_THREADS` says.
pub(super) fn threads() -> anyhow::Result<NonZero<usize>> {
    Ok(wanted_threads()?.unwrap_or_else(cores))
}

fn wanted_threads() -> anyhow::Result<Option<NonZero<usize>>> {
    const NAME: &str = "TOKIO_WORKER_THREADS";
    let Some(value) = std::env::var_os(NAME) else { return Ok(None) };
    let number = value.to_str().and_then(|value| value.parse().ok());
    Ok(Some(number.with_context(|| format!("{NAME} is {value:?}: it has to be a number above 0"))?))
}

fn cores() -> NonZero<usize> {
    std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN)
}

/// Runs a command on the runtime of the process. A node's traffic has threads of its own.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    run_on(Builder::new_multi_thread().worker_threads(threads()?.get()), work)
}

/// The same with half the cores, for a command that lives beside what the machine is there for.
pub(super) fn block_on_beside<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    // Fewer threads hand less to each other: measured 1.1 times the requests a second on two cores.
    let half = || NonZero::new(cores().get() / 2).unwrap_or(NonZero::<usize>::MIN);
    run_on(Builder::new_multi_thread().worker_threads(wanted_threads()?.unwrap_or_else(half).get()), work)
}

/// The same on the thread that calls, for a command whose traffic has threads of its own.
pub(super) fn block_on_one<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    run_on(&mut Builder::new_current_thread(), work)
}

fn run_on<T>(builder: &mut Builder, work: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = builder.enable_all().build()?;
    let done = runtime.block_on(work);
    // Dropped, it would wait for a plugin that is being compiled, or a name that is looked up, for up to half a minute.
    runtime.shutdown_timeout(LAST);
    Ok(done)
}

/// Is a person watching?
pub(super) fn on_terminal() -> bool {
    std::io::stderr().is_terminal()
}
