//! Buffering of a plugin's stdout and stderr, which are logged when the call ends.

use crate::call::store::State;
use crate::contract::bindings::api::log::{Host, Level};

/// Maximum bytes per write, as reported by `check-write`, and the buffer size that triggers an early flush.
pub(super) const MAX_WRITE: usize = 4 << 10;

/// Buffers up to [`MAX_WRITE`] bytes of output. If that fills the buffer, logs it early, but keeps the start of stderr
/// for [`take_stderr`].
pub(super) fn write(state: &mut State, is_stderr: bool, bytes: &[u8]) {
    let buffer = if is_stderr { &mut state.wasi.stderr } else { &mut state.wasi.stdout };
    buffer.extend_from_slice(&bytes[..bytes.len().min(MAX_WRITE)]);
    if buffer.len() >= MAX_WRITE {
        let mut start = state.wasi.stderr_start.take();
        if start.is_none() && is_stderr {
            start = Some(state.wasi.stderr.clone());
        }
        flush(state);
        state.wasi.stderr_start = start;
    }
}

/// Logs buffered output line by line: stdout at `info`, stderr at `warn`.
pub(crate) fn flush(state: &mut State) {
    state.wasi.stderr_start = None;
    if state.wasi.stdout.is_empty() && state.wasi.stderr.is_empty() {
        return;
    }

    let stdout = std::mem::take(&mut state.wasi.stdout);
    let stderr = std::mem::take(&mut state.wasi.stderr);
    for (level, bytes) in [(Level::Info, stdout), (Level::Warn, stderr)] {
        for line in String::from_utf8_lossy(&bytes).lines().filter(|line| !line.trim().is_empty()) {
            Host::write(state, level, line.to_owned());
        }
    }
}

/// Returns the stderr of a failed call as one line, and logs its stdout. Interpreters print the exception and its stack
/// trace there before they trap.
pub(crate) fn take_stderr(state: &mut State) -> Option<String> {
    let stderr = state.wasi.stderr_start.take().unwrap_or_else(|| std::mem::take(&mut state.wasi.stderr));
    flush(state);
    let stderr = String::from_utf8_lossy(&stderr);
    let lines: Vec<_> = stderr.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    (!lines.is_empty()).then(|| lines.join(" | "))
}
