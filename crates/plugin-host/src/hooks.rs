//! The hooks of the contract, and sets of them.

use crate::bindings::exports::lifecycle::HookSet;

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

/// Each hook's name in the contract and its flag in `lifecycle.hooks`, in the order of [`Hook`].
const TABLE: [(Hook, &str, HookSet); Hook::COUNT] = [
    (Hook::Request, "on-request", HookSet::ON_REQUEST),
    (Hook::RequestBody, "on-request-body", HookSet::ON_REQUEST_BODY),
    (Hook::Response, "on-response", HookSet::ON_RESPONSE),
    (Hook::ResponseBody, "on-response-body", HookSet::ON_RESPONSE_BODY),
    (Hook::ResponseChunk, "on-response-chunk", HookSet::ON_RESPONSE_CHUNK),
    (Hook::Complete, "on-complete", HookSet::ON_COMPLETE),
    (Hook::Listen, "on-listen", HookSet::ON_LISTEN),
    (Hook::Connect, "on-connect", HookSet::ON_CONNECT),
    (Hook::Tick, "on-tick", HookSet::ON_TICK),
];

impl Hook {
    pub(crate) const COUNT: usize = 9;

    pub(crate) fn all() -> impl Iterator<Item = Hook> {
        TABLE.iter().map(|(hook, ..)| *hook)
    }

    /// The function's name, such as `on-request`.
    pub fn name(self) -> &'static str {
        TABLE[self as usize].1
    }

    /// The name without `on-`, which labels metrics and prefixes the interface name.
    pub(crate) fn label(self) -> &'static str {
        &self.name()["on-".len()..]
    }
}

/// A set of hooks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hooks(u16);

impl Hooks {
    /// Whether the set contains this hook.
    pub fn has(self, hook: Hook) -> bool {
        self.0 & (1 << hook as u16) != 0
    }

    /// Whether any hook runs on the response.
    pub fn sees_response(self) -> bool {
        self.has(Hook::Response) || self.has(Hook::ResponseBody) || self.has(Hook::ResponseChunk)
    }

    /// The names of the hooks.
    pub fn names(self) -> Vec<&'static str> {
        Hook::all().filter(|hook| self.has(*hook)).map(Hook::name).collect()
    }
}

impl FromIterator<Hook> for Hooks {
    fn from_iter<I: IntoIterator<Item = Hook>>(hooks: I) -> Hooks {
        Hooks(hooks.into_iter().fold(0, |set, hook| set | 1 << hook as u16))
    }
}

impl From<HookSet> for Hooks {
    fn from(declared: HookSet) -> Hooks {
        TABLE.iter().filter(|(.., flag)| declared.contains(*flag)).map(|(hook, ..)| *hook).collect()
    }
}
