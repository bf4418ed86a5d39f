//! The guards that one configuration removes or weakens, compared with another.
//!
//! Entries are compared by name, so a rule that moves to another entry is reported although it may still apply. The
//! contents of files and the settings of plugins are opaque, and not compared.

mod access;
mod endpoint;
mod node;
mod report;
mod routes;
#[cfg(test)]
mod tests;

use super::Config;
pub(super) use access::covers;
pub(crate) use report::WeakenedGuard;

/// Lists what `after` admits that `before` did not. Both are valid.
pub(crate) fn weakened_guards(before: &Config, after: &Config) -> Vec<WeakenedGuard> {
    let mut found = Vec::new();
    node::compare(before, after, &mut found);
    endpoint::compare_all(&before.proxy, &after.proxy, &mut found);
    node::compare_plugins(&before.plugins, &after.plugins, &mut found);
    node::compare_plugin_methods(before, after, &mut found);
    found
}
