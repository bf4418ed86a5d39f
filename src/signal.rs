//! Signal handling.
//!
//! The first SIGTERM or SIGINT starts a graceful shutdown, and the second exits immediately. SIGHUP reloads the
//! configuration file of a node or an agent. A closed terminal gracefully stops any process but a node.
//!
//! On Windows, Ctrl+C and closing the window stand for SIGINT and SIGTERM, and Ctrl+Break stands for SIGHUP.

use std::io::{IsTerminal as _, stderr, stdin, stdout};
use std::sync::Arc;
use std::time::Duration;

#[cfg(unix)]
pub(crate) use unix::{hangup, has_terminal, ignore_early_hangups};
#[cfg(unix)]
use unix::{interrupt, terminate};

#[cfg(windows)]
pub(crate) use tokio::signal::windows::ctrl_break as hangup;
#[cfg(windows)]
use tokio::signal::windows::{ctrl_c as interrupt, ctrl_close as terminate};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// A listener for SIGHUP, as [`hangup`] returns it.
#[cfg(unix)]
pub(crate) type Hangup = tokio::signal::unix::Signal;
#[cfg(windows)]
pub(crate) type Hangup = tokio::signal::windows::CtrlBreak;

#[cfg(windows)]
fn has_terminal() -> bool {
    true
}

/// The time to wait after SIGHUP before checking whether the terminal has closed. A shell sends SIGHUP to its jobs just
/// before it exits, which takes their terminal away.
const TERMINAL_CLOSE_DELAY: Duration = Duration::from_millis(200);

/// Shutdown signals as cancellation tokens.
#[derive(Debug, Clone)]
pub(crate) struct Shutdown {
    /// The token that the first signal cancels, to shut down gracefully.
    pub(crate) first: CancellationToken,
    /// The token that the second signal cancels, to exit immediately.
    pub(crate) second: CancellationToken,
}

/// The action on SIGHUP of a process that cannot reload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnHangup {
    ShutDown,
    Warn,
}

impl Shutdown {
    /// Also shuts down gracefully when the terminal closes (SIGHUP). Without a terminal, SIGHUP is a reload request,
    /// which is logged and ignored. A node does not use this method, because it can reload.
    pub(crate) fn or_hangup(self) -> Shutdown {
        self.on_hangup(if has_terminal() { OnHangup::ShutDown } else { OnHangup::Warn })
    }

    /// Also shuts down gracefully on any SIGHUP, with which ssh ends its `ProxyCommand`.
    pub(crate) fn or_any_hangup(self) -> Shutdown {
        self.on_hangup(OnHangup::ShutDown)
    }

    fn on_hangup(self, action: OnHangup) -> Shutdown {
        if !outlives_terminal()
            && let Ok(mut hangup) = hangup()
        {
            let first = self.first.clone();
            tokio::spawn(async move {
                while hangup.recv().await.is_some() {
                    if action == OnHangup::ShutDown {
                        // The task stops listening, because both the kernel and the shell may send the signal.
                        first.cancel();
                        return;
                    }
                    tracing::warn!(
                        "ignoring SIGHUP: only a configuration file of a node or agent can be reloaded; restart this process to \
                         change its configuration"
                    );
                }
            });
        }
        self
    }

    /// Also shuts down gracefully when the terminal closes, and reports any SIGHUP with another cause as a reload
    /// request. Requests that arrive during a reload count as one.
    pub(crate) fn with_reloads(self) -> (Shutdown, Arc<Notify>) {
        let first = self.first.clone();
        let requests = Arc::new(Notify::new());
        let at_terminal = !outlives_terminal() && has_terminal();
        let notify = requests.clone();
        if let Ok(mut hangup) = hangup() {
            tokio::spawn(async move {
                while hangup.recv().await.is_some() {
                    if at_terminal {
                        sleep(TERMINAL_CLOSE_DELAY).await;
                        if !has_terminal() {
                            first.cancel();
                            return;
                        }
                    }
                    notify.notify_one();
                }
            });
        }
        (self, requests)
    }
}

/// Whether the process was started with SIGHUP ignored, as by `nohup`. Installing a handler would undo that.
fn outlives_terminal() -> bool {
    // `SigIgn` is a hexadecimal mask whose lowest bit is SIGHUP (proc_pid_status(5)).
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    match ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()) {
        Some(mask) => mask & 1 == 1,
        // Without /proc, rely on `nohup` leaving no standard stream attached to a terminal.
        None => !stdin().is_terminal() && !stdout().is_terminal() && !stderr().is_terminal(),
    }
}

/// Starts listening for SIGTERM and SIGINT.
pub(crate) fn shutdown() -> Shutdown {
    let tokens = Shutdown { first: CancellationToken::new(), second: CancellationToken::new() };
    let first = tokens.first.clone();
    let second = tokens.second.clone();

    let term = terminate();
    let int = interrupt();
    // The task has no owner, because it runs for the lifetime of the process.
    tokio::spawn(async move {
        let (Ok(mut term), Ok(mut int)) = (term, int) else {
            tracing::error!("cannot listen for signals; stop this process with SIGKILL");
            return;
        };
        for token in [first, second] {
            tokio::select! {
                _ = term.recv() => {}
                _ = int.recv() => {}
            }
            token.cancel();
        }
    });
    tokens
}

#[cfg(unix)]
mod unix {
    use std::io;

    use tokio::signal::unix::{Signal, SignalKind, signal};

    pub(super) fn terminate() -> io::Result<Signal> {
        signal(SignalKind::terminate())
    }

    pub(super) fn interrupt() -> io::Result<Signal> {
        signal(SignalKind::interrupt())
    }

    /// Whether the process has a controlling terminal (tty(4)).
    pub(crate) fn has_terminal() -> bool {
        std::fs::File::open("/dev/tty").is_ok()
    }

    /// Keeps SIGHUP from killing the process before its runtime starts. Tokio never removes a handler once installed.
    pub(crate) fn ignore_early_hangups() {
        if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
            let _here = runtime.enter();
            let _ = hangup();
        }
    }

    /// Starts listening for SIGHUP.
    ///
    /// # Errors
    /// If the handler cannot be installed.
    pub(crate) fn hangup() -> io::Result<Signal> {
        signal(SignalKind::hangup())
    }
}
