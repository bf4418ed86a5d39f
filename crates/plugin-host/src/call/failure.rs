//! Failed calls, and the classification of their causes.

pub use piko_body::PluginError;

use crate::call::store::State;
use crate::call::wait::LimitExceeded;
use crate::call::wasi;
use crate::contract::hooks::Hook;
use crate::node::log_limit::truncate;
use crate::node::shared::Cause;

/// A failed call.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) cause: Cause,
    pub(crate) detail: String,
}

/// The error that aborts a call at its deadline.
#[derive(Debug, thiserror::Error)]
#[error("took too long")]
pub(crate) struct DeadlineExceeded;

impl Failed {
    pub(crate) fn new(cause: Cause, detail: impl Into<String>) -> Failed {
        Failed { cause, detail: detail.into() }
    }

    /// Returns the failure of a call that requests a body, although the plugin lacks the hook that would receive it.
    pub(crate) fn missing_hook(hook: Hook) -> Failed {
        Failed::new(Cause::Invalid, format!("requested a body, but has no {}", hook.name()))
    }

    /// Classifies a wasmtime error into a metric cause and a log message, which includes the call's stderr.
    pub(crate) fn of_trap(e: &wasmtime::Error, state: &mut State) -> Failed {
        let mut failed = cause_of(e, state);
        if let Some(stderr) = wasi::take_stderr(state) {
            failed.detail = truncate(&state.redact(&format!("{}: {stderr}", failed.detail))).to_owned();
        }
        failed
    }

    /// Classifies an error that a hook has returned.
    pub(crate) fn of_error(message: &str, state: &State) -> Failed {
        // An SDK catches the exception of a failed allocation, and returns it like any other error.
        if state.limiter.refused {
            let detail = format!("{}: {}", out_of_memory(state), state.redact(message));
            return Failed::new(Cause::Memory, truncate(&detail));
        }
        let cause = if state.waits.dependency_failed { Cause::Backend } else { Cause::Error };
        Failed::new(cause, truncate(&state.redact(message)))
    }
}

fn out_of_memory(state: &State) -> String {
    format!("requested more memory than {} bytes", state.limiter.max)
}

fn cause_of(e: &wasmtime::Error, state: &State) -> Failed {
    if e.downcast_ref::<DeadlineExceeded>().is_some() {
        let hook = state.subject.hook.map_or("init", Hook::name);
        let budget = state.clock.timeout;
        return Failed::new(
            Cause::Deadline,
            format!("took longer than its timeout in {hook}, with a budget of {budget:.0?} of CPU time"),
        );
    }

    if let Some(limit) = e.downcast_ref::<LimitExceeded>() {
        let cause = if matches!(limit, LimitExceeded::Waiting) { Cause::Busy } else { Cause::Limit };
        return Failed::new(cause, limit.to_string());
    }

    // A guest usually traps when an allocation fails; report the limit as the cause.
    if state.limiter.refused {
        return Failed::new(Cause::Memory, out_of_memory(state));
    }

    // wasmtime has no type for this error, so match its message.
    if e.root_cause().to_string().contains("fuel allocated for hostcalls has been exhausted") {
        let max = state.max_hostcall_bytes();
        return Failed::new(Cause::Invalid, format!("passed more than {max} bytes to the node in one call"));
    }

    match e.downcast_ref::<wasmtime::Trap>() {
        Some(trap) => Failed::new(Cause::Trap, trap.to_string()),
        None => Failed::new(Cause::Trap, format!("{:#}", e.root_cause())),
    }
}
