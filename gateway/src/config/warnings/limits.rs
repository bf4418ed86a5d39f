//! The warnings about a `rate_limit` that cannot tell a plugin's users apart.

use piko_plugin_host::{Builtin, PluginConfig};

use super::patterns::{covers, overlaps};
use crate::config::{EndpointConfig, ProxyConfig, RateLimitKey};

/// The built-in plugins that can name a user.
const AUTHENTICATORS: [&str; 3] = ["api-key", "introspect", "share-link"];

/// Each warning starts with its key.
pub(super) fn of_limits(proxy: &ProxyConfig, plugins: &[PluginConfig]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (pattern, entry) in &proxy.endpoints {
        let Some(limit) = &entry.rate_limit else { continue };
        let endpoint = Endpoint { proxy, pattern };
        let mut matching =
            plugins.iter().filter(|plugin| plugin.endpoints.iter().any(|glob| overlaps(glob, pattern)));
        let message = match &limit.by {
            RateLimitKey::Identity => matching.find_map(|plugin| endpoint.unseen_users(plugin)),
            RateLimitKey::Header(name) => {
                matching.find_map(|plugin| endpoint.unverified_header(plugin, name))
            }
            RateLimitKey::Address | RateLimitKey::Endpoint => None,
        };
        warnings.extend(message.map(|message| format!("proxy.endpoints.{pattern}.rate_limit.by: {message}")));
    }
    warnings
}

/// The endpoints of one entry.
struct Endpoint<'a> {
    proxy: &'a ProxyConfig,
    pattern: &'a str,
}

impl Endpoint<'_> {
    /// The entries that apply to at least some of them.
    fn entries(&self) -> impl Iterator<Item = &EndpointConfig> {
        let entries = self.proxy.endpoints.iter().filter(|(other, _)| overlaps(other, self.pattern));
        entries.map(|(_, entry)| entry)
    }

    /// Whether an entry names the plugin wherever both it and the limit apply.
    fn names(&self, plugin: &PluginConfig) -> bool {
        let is_named = |entry: &EndpointConfig| {
            entry
                .auth_methods()
                .filter_map(|method| method.plugin.as_ref())
                .any(|rule| rule.name == plugin.name)
        };
        let is_named_for = |pattern: &str| {
            self.proxy.endpoints.iter().any(|(other, entry)| covers(other, pattern) && is_named(entry))
        };
        let mut shared = plugin.endpoints.iter().filter(|glob| overlaps(glob, self.pattern));
        is_named_for(self.pattern) || shared.all(|glob| is_named_for(glob))
    }

    fn unseen_users(&self, plugin: &PluginConfig) -> Option<String> {
        let may_know_users = match Builtin::find(&plugin.path).ok()? {
            Some(builtin) => AUTHENTICATORS.contains(&builtin.name),
            // Its purpose is unknown, but nothing else could name a user.
            None => {
                !self.proxy.requires_tokens()
                    && self.entries().all(|entry| entry.auth_methods().next().is_none())
            }
        };
        if !may_know_users || self.names(plugin) {
            return None;
        }
        let name = &plugin.name;
        Some(format!(
            "identity cannot see the users of the plugin {name}, which runs after the limit, so those at one address \
             share it; {}",
            advice(name)
        ))
    }

    fn unverified_header(&self, plugin: &PluginConfig, header: &str) -> Option<String> {
        let rules =
            self.entries().flat_map(EndpointConfig::auth_methods).filter_map(|method| method.plugin.as_ref());
        let mut copied = rules.filter(|rule| rule.name == plugin.name).flat_map(|rule| &rule.copy_headers);
        let of_builtin = Builtin::find(&plugin.path).ok()?.map(|builtin| builtin.identity_headers(plugin));
        let is_set_by_plugin = copied.any(|name| name.eq_ignore_ascii_case(header))
            || of_builtin.iter().flatten().any(|name| name.as_str().eq_ignore_ascii_case(header));
        if !is_set_by_plugin {
            return None;
        }
        let name = &plugin.name;
        let further = if self.names(plugin) { String::new() } else { format!(", and {}", advice(name)) };
        Some(format!(
            "counts the client's own {header}, not the one that the plugin {name} sets, so a client can evade the limit; \
             write `by: identity`{further}"
        ))
    }
}

fn advice(plugin: &str) -> String {
    format!("make it a method of this entry with `access: {{any_of: [{{plugin: {{name: {plugin}}}}}]}}`")
}
