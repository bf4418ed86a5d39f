//! The public list of hooks. It is exhaustive, so the hooks that were added after 0.3.0 are only in `hooks.rs`.

/// A function that a plugin may export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "documented in wit/0.2/plugin.wit")]
pub enum Hook {
    Request,
    RequestBody,
    Response,
    ResponseBody,
    ResponseChunk,
    Complete,
    Listen,
    Connect,
    Tick,
}
