//! The check that `any_of` and the plugins' hooks agree.

use std::collections::BTreeMap;

use crate::contract::hooks::Hook;
use crate::load::component::LoadError;
use crate::version::Version;

/// The plugins that a configuration uses as methods of `any_of`. The default accepts every plugin.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct AuthMethods {
    /// The name of each plugin that `any_of` names, with a configuration key that names it.
    pub named: BTreeMap<String, String>,
    /// Whether `named` is complete, which it is not if dynamic entries may name further plugins.
    pub is_complete: bool,
}

impl AuthMethods {
    /// Refuses a plugin that cannot be the method that it is named as, or a method that would guard nothing.
    pub(super) fn check(&self, version: &Version) -> Result<(), LoadError> {
        let is_loaded = version.pool.is_some();
        let has_hook = version.hooks.contains(Hook::Authenticate);
        let name = &version.config.name;
        match self.named.get(name) {
            Some(key) if is_loaded && !has_hook => Err(LoadError::Grant(format!(
                "on-authenticate, because it does not have that hook; add the hook, or remove {key}"
            ))),
            None if self.is_complete && has_hook && !version.hooks.authenticate_replaces_request() => {
                Err(LoadError::Grant(format!(
                    "its hook on-authenticate, because no endpoint names it, so it would guard nothing; add \
                     `plugin: {{name: {name}}}` to the access.any_of of an entry in proxy.endpoints, or remove the plugin"
                )))
            }
            _ => Ok(()),
        }
    }
}
