//! The public list of hooks. It is exhaustive, so the hooks that were added after 0.3.0 are only in [`hooks::Hook`].

use crate::hooks;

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

impl Hook {
    /// The function's name, such as `on-request`.
    pub fn name(self) -> &'static str {
        hooks::Hook::from(self).name()
    }
}

impl From<Hook> for hooks::Hook {
    fn from(hook: Hook) -> hooks::Hook {
        hooks::Hook::at(hook as usize)
    }
}
