//! The ordered plugin chain, and its hooks that belong to no request.

use std::sync::Arc;

use futures_util::future::join_all;
use piko_units::fold_name;
use smol_str::SmolStr;

use crate::call::failure::PluginError;
use crate::call::subject::Subject;
use crate::contract::bindings::api::types::Admission;
use crate::contract::head::Listener;
use crate::contract::hooks::{Hook, Hooks};
use crate::node::log_limit::truncate;
use crate::version::Version;

/// The loaded plugins, in order. A chain is immutable, so a reload builds a new one.
#[derive(Default)]
pub struct Chain {
    pub(crate) plugins: Vec<Arc<Version>>,
    /// Whether any plugin can retry or set fallbacks.
    pub(crate) may_reroute: bool,
    /// Whether any plugin lists `authenticate-replaces-request`.
    pub(crate) has_waivers: bool,
}

/// The chain's decision on an agent's listener.
#[derive(Debug, PartialEq, Eq)]
pub enum ListenOutcome {
    /// No plugin decided: none has `on-listen`, or they failed with `on_error: allow`.
    Unchecked,
    /// Every plugin that was asked allows the listener.
    Allowed,
    /// A plugin refused the listener, for this reason.
    Denied(String),
    /// A plugin with `on_error: deny` failed.
    Failed,
}

impl Chain {
    pub(crate) fn new(plugins: Vec<Arc<Version>>) -> Chain {
        let falls_back =
            |plugin: &Version| plugin.compiled().is_some_and(|compiled| compiled.imports_fallbacks);
        Chain {
            may_reroute: plugins.iter().any(|plugin| plugin.may_retry || falls_back(plugin)),
            has_waivers: plugins.iter().any(|plugin| plugin.hooks.authenticate_replaces_request()),
            plugins,
        }
    }

    /// The plugin with this name, and its position.
    pub(crate) fn find(&self, name: &str) -> Option<(usize, &Arc<Version>)> {
        self.plugins.iter().enumerate().find(|(_, plugin)| plugin.config.name == name)
    }

    /// The hooks of the plugin with this name.
    pub fn hooks_of(&self, name: &str) -> Option<Hooks> {
        self.find(name).map(|(_, plugin)| plugin.hooks)
    }

    /// Whether the plugin with this name imports `set-upstream`.
    pub fn may_set_upstream(&self, name: &str) -> bool {
        self.find(name)
            .and_then(|(_, plugin)| plugin.compiled())
            .is_some_and(|compiled| compiled.imports_set_upstream)
    }

    /// Whether any plugin may read the client's token.
    pub fn reads_token(&self) -> bool {
        self.plugins.iter().any(|plugin| plugin.config.token)
    }

    /// Whether there are no plugins, so the caller can skip copying heads.
    pub fn is_empty(&self) -> bool {
        self.plugins.is_empty()
    }

    /// Whether any plugin has this hook.
    pub fn has(&self, hook: crate::Hook) -> bool {
        self.plugins.iter().any(|plugin| plugin.hooks.has(hook))
    }

    /// Whether any plugin has `on-local-response`.
    pub fn sees_local_responses(&self) -> bool {
        self.plugins.iter().any(|plugin| plugin.hooks.contains(Hook::LocalResponse))
    }

    /// The hooks of the plugins that match this endpoint.
    pub fn hooks_for(&self, endpoint: &str) -> Hooks {
        let matching = || self.plugins.iter().filter(|plugin| plugin.matches(Some(endpoint)));
        Hook::all().filter(|hook| matching().any(|plugin| plugin.hooks.contains(*hook))).collect()
    }

    /// The names of the plugins that match this endpoint, in order. Rerouting by earlier plugins is ignored.
    pub fn seeing(&self, endpoint: Option<&str>) -> Vec<String> {
        self.matching(endpoint.map(SmolStr::from).as_ref(), &[])
    }

    /// The names of the plugins that match this endpoint, or one of those in `via` whose routes led to it, in order.
    pub fn matching(&self, endpoint: Option<&SmolStr>, via: &[SmolStr]) -> Vec<String> {
        let matching = self.plugins.iter().filter(|plugin| plugin.matches_way(endpoint, via));
        matching.map(|plugin| plugin.config.name.clone()).collect()
    }

    /// Runs the `on-listen` hooks in order, until one refuses.
    pub async fn on_listen(&self, listener: &Listener) -> ListenOutcome {
        let mut outcome = ListenOutcome::Unchecked;
        for plugin in self.plugins.iter().filter(|plugin| plugin.decides_on_listener(&listener.endpoint)) {
            let call = plugin.call(Subject::of(Hook::Listen), |exports| exports.listen, (listener.clone(),));
            match plugin.settle(call.await) {
                Ok(Some((Admission::Allow, _))) => outcome = ListenOutcome::Allowed,
                Ok(Some((Admission::Deny(reason), _))) => {
                    plugin.shared.denials.inc();
                    return ListenOutcome::Denied(truncate(&plugin.redact(&reason)).to_owned());
                }
                // The plugin failed, and `on_error: allow` skips it.
                Ok(None) => {}
                Err(_) => return ListenOutcome::Failed,
            }
        }
        outcome
    }

    /// Runs each plugin's `on-unload`, unless it has already run. Returns `None` if no plugin has the hook. This is for
    /// tools; a node uses [`crate::Host::unload`].
    pub async fn on_unload(&self) -> Option<Result<(), PluginError>> {
        let plugins = self.plugins.iter().filter(|plugin| plugin.hooks.contains(Hook::Unload));
        let results = join_all(plugins.map(|plugin| plugin.unload())).await;
        results.into_iter().reduce(Result::and)
    }

    /// Runs each plugin's `on-tick` once. This is for tools; a node ticks through [`crate::Host::watch`].
    pub async fn on_tick(&self) -> Result<(), PluginError> {
        for plugin in self.plugins.iter().filter(|plugin| plugin.hooks.contains(Hook::Tick)) {
            plugin.tick().await?;
        }
        Ok(())
    }
}

impl Version {
    /// Whether the plugin decides on listeners of this endpoint.
    fn decides_on_listener(&self, endpoint: &str) -> bool {
        self.hooks.contains(Hook::Listen) && (self.matches(Some(endpoint)) || self.overlaps(endpoint))
    }

    /// Whether a wildcard listener such as `*.s3` may serve a name that the plugin's patterns match.
    fn overlaps(&self, listener: &str) -> bool {
        let listener = fold_name(listener);
        let Some((tenant, suffix)) = listener.split_once('*') else { return false };
        self.config.endpoints.iter().map(|pattern| fold_name(pattern)).any(|pattern| {
            // Only the literal text before the first wildcard and after the last is compared, which errs toward a
            // match.
            let head = pattern.split(['*', '?']).next().unwrap_or_default();
            let tail = pattern.rsplit(['*', '?']).next().unwrap_or_default();
            (head.starts_with(tenant) || tenant.starts_with(head))
                && (tail.ends_with(suffix) || suffix.ends_with(tail))
        })
    }

    /// Calls `on-tick` once.
    pub(crate) async fn tick(&self) -> Result<(), PluginError> {
        // All versions of a plugin share the lock, so this also waits for the call of an earlier version.
        let _exclusive = self.shared.tick_lock.lock().await;
        let result = self.call(Subject::of(Hook::Tick), |exports| exports.tick, ()).await;
        self.settle(result).map(drop)
    }
}
