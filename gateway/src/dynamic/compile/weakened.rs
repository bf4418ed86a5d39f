//! The guards that a change of the document removes or weakens.

use std::collections::HashSet;

use piko_wire::TenantId;

use super::state::Overlay;
use crate::config::weakened::{WeakenedGuard, weakened_guards};
use crate::config::{Config, TenantConfig};
use crate::dynamic::document::EntryKey;

impl Overlay {
    /// Lists what `self` admits that `before` did not. Both have the same file.
    pub(crate) fn weakened_since(&self, before: &Overlay) -> Vec<WeakenedGuard> {
        let tenants = self.known_tenants();
        let changed = self.changed_keys(before).filter(|key| !self.closes(key, tenants.as_ref()));
        let changed: Vec<_> = changed.collect();
        weakened_guards(&before.excerpt(&changed), &self.excerpt(&changed))
    }

    fn closes(&self, key: &EntryKey, tenants: Option<&HashSet<TenantId>>) -> bool {
        match self.document.as_ref().and_then(|document| document.get(key)) {
            Some(_) => self.errors.get(key).is_some_and(|error| error.closed),
            None if key.is_tenant() => tenants
                .is_some_and(|known| key.name().parse().is_ok_and(|id| !known.contains::<TenantId>(&id))),
            None => self.scope.requires(key.name()),
        }
    }

    /// A configuration with only these entries.
    fn excerpt(&self, keys: &[&EntryKey]) -> Config {
        let mut config = Config::default();
        config.proxy.auth = self.file().proxy.auth.clone();
        for key in keys {
            let name = key.name().to_owned();
            if let Some(Ok(entry)) = self.endpoints.get(key).map(|checked| &checked.result) {
                config.proxy.endpoints.insert(name, entry.config.clone());
            } else if let Some(Ok(entry)) = self.tenants.get(key).map(|checked| checked.result.clone()) {
                config.proxy.tenants.extend(entry.proxy.map(|clients| (name.clone(), clients)));
                config
                    .upstream
                    .tenants
                    .extend(entry.upstream.map(|agents| TenantConfig { id: name, auth: agents.auth }));
            }
        }
        config
    }
}
