//! Names that earlier releases exported, kept so that their users still compile.

// This is a re-export rather than a deprecated type alias, because a variant cannot be imported through an alias.
#[doc(hidden)]
pub use crate::admin::AdminCommand as Order;

/// Former name of [`is_reloadable`](crate::is_reloadable).
#[deprecated(note = "use `is_reloadable`")]
pub fn is_taken(key: &str) -> bool {
    crate::is_reloadable(key)
}

/// Former location of the authentication configuration, which is now in `piko-auth`.
pub mod auth {
    /// Former path of [`piko_auth::AuthConfig`].
    #[deprecated(note = "use `piko_auth::AuthConfig`")]
    pub type AuthConfig = piko_auth::AuthConfig;

    /// Former path of [`piko_auth::JwksConfig`].
    #[deprecated(note = "use `piko_auth::JwksConfig`")]
    pub type JwksConfig = piko_auth::JwksConfig;

    /// Former path of [`piko_auth::KeyError`].
    #[deprecated(note = "use `piko_auth::KeyError`")]
    pub type KeyError = piko_auth::KeyError;
}

/// Former re-export of `piko-plugin-host`. New code should depend on that crate directly.
///
/// This module has the names of release 0.6.0 and gains no others, so that `piko-plugin-host` can add items for the
/// node without making them public here.
pub mod plugin_host {
    #[doc(hidden)]
    pub use piko_plugin_host::Answer;
    pub use piko_plugin_host::{
        BUILTINS, BackendConfig, BodyError, BodyStream, Builtin, Certificate, Chain, Checkpoint, Clock,
        Completion, ComponentInfo, Directory, Edit, Exchange, Fallbacks, ForeignSecret, Generation, Hook,
        Hooks, Host, HostError, HostOptions, Isolation, KvScope, ListenOutcome, Listener, LoadError,
        LocalResponse, OnError, Outcome, PluginConfig, PluginError, PluginStatus, Protocol, ReadBody,
        ReloadCounts, Remote, RemoteError, RequestHead, RequestState, Response, ResponseHead, Retries, Retry,
        Retryable, Rewrite, SecretConfig, SendError, TlsInfo, UnknownBuiltin, When, default_cache, inspect,
    };

    /// Former name of [`piko_plugin_host::ReloadCounts`].
    #[deprecated(note = "use `piko_plugin_host::ReloadCounts`")]
    pub type Reloaded = piko_plugin_host::ReloadCounts;

    /// Former name of [`piko_plugin_host::ComponentInfo`].
    #[deprecated(note = "use `piko_plugin_host::ComponentInfo`")]
    pub type Found = piko_plugin_host::ComponentInfo;

    // The node does not call these released methods, so the constants keep them from being removed as unused.
    #[allow(deprecated, reason = "it must keep compiling")]
    const _: fn(&Exchange, &str) -> bool = Exchange::skips_guard_of;
    const _: fn(&Chain, Option<&str>) -> Vec<String> = Chain::seeing;
}
