//! The rules for plugins that `any_of` names.

use piko_plugin_host::{AuthMethods, OnError, PluginConfig};
use piko_policy::config::EndpointConfig;
use piko_units::{Invalid, fold_name};

use super::proxy::ProxyConfig;
use super::weakened::covers;

/// The source of an entry of `proxy.endpoints`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntrySource {
    File,
    Dynamic,
}

/// The plugins that the file's entries name, for the check of their hooks.
pub(super) fn in_file(proxy: &ProxyConfig, has_dynamic_entries: bool) -> AuthMethods {
    let mut methods = AuthMethods::default();
    methods.is_complete = !has_dynamic_entries;
    for (pattern, entry) in &proxy.endpoints {
        for (key, name) in named(entry) {
            methods
                .named
                .entry(name.to_owned())
                .or_insert_with(|| format!("proxy.endpoints.{pattern}.{key}"));
        }
    }
    methods
}

pub(super) fn check_file(proxy: &ProxyConfig, plugins: &[PluginConfig]) -> Result<(), Invalid> {
    for (pattern, entry) in &proxy.endpoints {
        check_entry(pattern, entry, plugins, EntrySource::File).map_err(|invalid| {
            Invalid::new(format!("proxy.endpoints.{pattern}.{}", invalid.key), invalid.message)
        })?;
    }
    Ok(())
}

/// Checks the plugins that one entry names. The key of an error is relative to the entry.
pub(crate) fn check_entry(
    pattern: &str,
    entry: &EndpointConfig,
    plugins: &[PluginConfig],
    source: EntrySource,
) -> Result<(), Invalid> {
    for (key, name) in named(entry) {
        let plugin = plugins.iter().find(|plugin| plugin.name == name);
        let problem = match (plugin, source) {
            // The writer of a dynamic entry must not learn which other plugins there are.
            (_, EntrySource::Dynamic) if !plugin.is_some_and(|plugin| is_offered_to(plugin, pattern)) => {
                format!(
                    "{name:?} is not a plugin that the nodes allow for {pattern}; its endpoints in their file need a \
                 pattern other than * that matches this entry"
                )
            }
            (None, _) => {
                let known = Vec::from_iter(plugins.iter().map(|plugin| plugin.name.as_str())).join(", ");
                format!("{name:?} is not in plugins [{known}]")
            }
            (Some(plugin), _) if !matches_all(plugin.endpoints.iter(), pattern) => {
                format!("the plugin {name:?} does not run for {pattern}; add {pattern:?} to its endpoints")
            }
            (Some(plugin), _) if plugin.on_error == OnError::Allow => format!(
                "the plugin {name:?} has on_error: allow, but a method that fails can admit nobody; remove its on_error"
            ),
            (Some(_), _) => continue,
        };
        return Err(Invalid::new(format!("{key}.plugin.name"), problem));
    }
    Ok(())
}

/// The key of each method that names a plugin, relative to the entry, with that name.
fn named(entry: &EndpointConfig) -> impl Iterator<Item = (String, &str)> {
    let methods = entry.auth_methods().enumerate();
    methods.filter_map(|(i, method)| {
        Some((format!("access.any_of[{i}]"), method.plugin.as_ref()?.name.as_str()))
    })
}

/// Whether the operator lets dynamic entries with this pattern name the plugin. `*` is only the default, and so says nothing.
fn is_offered_to(plugin: &PluginConfig, pattern: &str) -> bool {
    matches_all(plugin.endpoints.iter().filter(|glob| *glob != "*"), pattern)
}

/// Whether one of the globs matches every endpoint that the pattern does.
fn matches_all<'g>(globs: impl Iterator<Item = &'g String>, pattern: &str) -> bool {
    let globs = Vec::from_iter(globs.map(|glob| fold_name(glob).into_owned()));
    covers(&globs, &fold_name(pattern))
}
