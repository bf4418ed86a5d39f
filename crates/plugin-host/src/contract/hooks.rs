//! The hooks of the contract, and sets of them.

use crate::contract::bindings::exports::lifecycle::HookSet;

/// A function that a plugin may export, as documented in wit/0.2/plugin.wit. The first variants must be those of
/// [`crate::Hook`], in the same order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    Request,
    RequestBody,
    Response,
    ResponseBody,
    ResponseChunk,
    Complete,
    Listen,
    Connect,
    Tick,
    Transform,
    LocalResponse,
    Unload,
    Authenticate,
}

/// Each hook's name in the contract and its flag in `lifecycle.hooks`, in the order of [`Hook`].
const TABLE: [(Hook, &str, Option<HookSet>); Hook::COUNT] = [
    (Hook::Request, "on-request", Some(HookSet::ON_REQUEST)),
    (Hook::RequestBody, "on-request-body", Some(HookSet::ON_REQUEST_BODY)),
    (Hook::Response, "on-response", Some(HookSet::ON_RESPONSE)),
    (Hook::ResponseBody, "on-response-body", Some(HookSet::ON_RESPONSE_BODY)),
    (Hook::ResponseChunk, "on-response-chunk", Some(HookSet::ON_RESPONSE_CHUNK)),
    (Hook::Complete, "on-complete", Some(HookSet::ON_COMPLETE)),
    (Hook::Listen, "on-listen", Some(HookSet::ON_LISTEN)),
    (Hook::Connect, "on-connect", Some(HookSet::ON_CONNECT)),
    (Hook::Tick, "on-tick", Some(HookSet::ON_TICK)),
    (Hook::Transform, "on-transform", None),
    (Hook::LocalResponse, "on-local-response", None),
    (Hook::Unload, "on-unload", None),
    (Hook::Authenticate, "on-authenticate", None),
];

impl From<crate::Hook> for Hook {
    fn from(hook: crate::Hook) -> Hook {
        TABLE[hook as usize].0
    }
}

impl crate::Hook {
    /// The function's name, such as `on-request`.
    pub fn name(self) -> &'static str {
        Hook::from(self).name()
    }
}

impl Hook {
    pub(crate) const COUNT: usize = 13;

    pub(crate) fn all() -> impl Iterator<Item = Hook> {
        TABLE.iter().map(|(hook, ..)| *hook)
    }

    /// The function's name, such as `on-request`.
    pub(crate) fn name(self) -> &'static str {
        TABLE[self as usize].1
    }

    /// The name without `on-`, which labels metrics and prefixes the interface name.
    pub(crate) fn label(self) -> &'static str {
        &self.name()["on-".len()..]
    }
}

/// The name in `more-hooks` by which a plugin says that its `on-request` makes the same check as its `on-authenticate`.
pub(crate) const AUTHENTICATE_REPLACES_REQUEST: &str = "authenticate-replaces-request";
/// The bit of [`AUTHENTICATE_REPLACES_REQUEST`] in [`Hooks`], which follows those of the hooks.
const REPLACES_REQUEST_BIT: u16 = 1 << Hook::COUNT;

/// A set of hooks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hooks(u16);

impl Hooks {
    /// Whether the set contains this hook.
    pub fn has(self, hook: crate::Hook) -> bool {
        self.contains(hook.into())
    }

    pub(crate) fn contains(self, hook: Hook) -> bool {
        self.0 & (1 << hook as u16) != 0
    }

    /// Whether any hook runs on the response.
    pub fn sees_response(self) -> bool {
        self.contains(Hook::Response)
            || self.contains(Hook::ResponseBody)
            || self.contains(Hook::ResponseChunk)
    }

    /// Whether the set contains `on-authenticate`.
    pub fn authenticates(self) -> bool {
        self.contains(Hook::Authenticate)
    }

    /// Whether `on-request` runs only at endpoints whose `any_of` does not name the plugin.
    pub fn authenticate_replaces_request(self) -> bool {
        self.authenticates() && self.0 & REPLACES_REQUEST_BIT != 0
    }

    /// Whether a request has any use for the plugin beyond `on-authenticate` and `on-request`.
    pub(crate) fn has_further_use_in_request(self) -> bool {
        let others = Hooks::from_iter([Hook::Authenticate, Hook::Request, Hook::Listen, Hook::Tick]);
        self.0 & !(others.0 | REPLACES_REQUEST_BIT) != 0
    }

    pub(crate) fn with_authenticate_replacing_request(self) -> Hooks {
        Hooks(self.0 | REPLACES_REQUEST_BIT)
    }

    /// The names of the hooks.
    pub fn names(self) -> Vec<&'static str> {
        Hook::all().filter(|hook| self.contains(*hook)).map(Hook::name).collect()
    }
}

impl FromIterator<Hook> for Hooks {
    fn from_iter<I: IntoIterator<Item = Hook>>(hooks: I) -> Hooks {
        Hooks(hooks.into_iter().fold(0, |set, hook| set | 1 << hook as u16))
    }
}

impl FromIterator<crate::Hook> for Hooks {
    fn from_iter<I: IntoIterator<Item = crate::Hook>>(hooks: I) -> Hooks {
        hooks.into_iter().map(Hook::from).collect()
    }
}

impl Hooks {
    /// The hooks whose flag is in `flags`, and those without a flag that `is_declared` accepts.
    pub(crate) fn declared(flags: HookSet, is_declared: impl Fn(Hook) -> bool) -> Hooks {
        let has = |hook, flag: Option<HookSet>| match flag {
            Some(flag) => flags.contains(flag),
            None => is_declared(hook),
        };
        TABLE.iter().filter(|(hook, _, flag)| has(*hook, *flag)).map(|(hook, ..)| *hook).collect()
    }
}

impl From<HookSet> for Hooks {
    fn from(flags: HookSet) -> Hooks {
        Hooks::declared(flags, |_| false)
    }
}
