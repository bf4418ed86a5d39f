//! The description of a weakened guard.

use serde::Serialize;
use tracing::warn;

/// One guard that admits more than before. It never contains a secret.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct WeakenedGuard {
    /// The configuration key.
    pub(crate) key: String,
    /// The affected endpoint or pattern, unless the guard covers a whole tenant or port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) endpoint: Option<String>,
    /// The affected tenant, if the guard is a tenant's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    /// What happened to it, as the rest of a sentence that starts with the key.
    pub(crate) change: String,
}

impl WeakenedGuard {
    /// `cause` is the subject of the message.
    pub(crate) fn log(&self, cause: &str) {
        let WeakenedGuard { key, endpoint, tenant, change } = self;
        warn!(key, endpoint, tenant, "{cause} weakened a guard: {key} {change}");
    }
}

pub(super) const REMOVED: &str = "was removed";
pub(super) const NOT_ENFORCED: &str = "is no longer enforced";

/// Collects the findings in one section of the configuration.
pub(super) struct Report<'a> {
    pub(super) found: &'a mut Vec<WeakenedGuard>,
    pub(super) section: String,
    pub(super) endpoint: Option<&'a str>,
    pub(super) tenant: Option<&'a str>,
}

impl<'a> Report<'a> {
    pub(super) fn new(found: &'a mut Vec<WeakenedGuard>, section: impl Into<String>) -> Report<'a> {
        Report { found, section: section.into(), endpoint: None, tenant: None }
    }

    /// `name` is relative to the section, and empty for the section itself.
    pub(super) fn add(&mut self, name: &str, change: impl Into<String>) {
        self.found.push(WeakenedGuard {
            key: if name.is_empty() { self.section.clone() } else { format!("{}.{name}", self.section) },
            endpoint: self.endpoint.map(str::to_owned),
            tenant: self.tenant.map(str::to_owned),
            change: change.into(),
        });
    }

    pub(super) fn add_if(&mut self, is_weaker: bool, name: &str, change: &str) {
        if is_weaker {
            self.add(name, change);
        }
    }
}
