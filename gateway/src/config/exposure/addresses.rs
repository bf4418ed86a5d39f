//! Rules that read the client's address, on a node that lets too many peers report one.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use piko_plugin_host::PluginConfig;
use tracing::warn;

use crate::config::trusted_proxies::TrustScope;
use crate::config::{EndpointConfig, ProxyConfig, RateLimitKey, TrustedProxies};

const ADVICE: &str = "set `proxy.trusted_proxies: [ADDRESS]` to all of your proxies that set X-Forwarded-For or send the \
                      PROXY protocol, or `proxy.trusted_proxies: []` if there are none";

/// Says what is wrong with a rule by address on a node with this list, and how to fix it. The rule is its subject.
pub(crate) fn address_problem(trusted: &TrustedProxies) -> Option<String> {
    let who = match trusted.scope() {
        TrustScope::Chosen => return None,
        TrustScope::Private => {
            "the private ranges in proxy.trusted_proxies let any private peer report, even a TCP load balancer or \
             Docker that relays a client's own header"
        }
        TrustScope::Everyone => "proxy.trusted_proxies lets anyone on the internet choose",
    };
    Some(format!("depends on the client's address, which {who}; {ADVICE}"))
}

/// One finding stands for all rules, since they have one fix.
pub(super) fn finding(
    proxy: &ProxyConfig,
    entries: &[(&str, &EndpointConfig)],
    plugins: &[PluginConfig],
) -> Option<String> {
    let mut keys = Vec::new();
    for (name, endpoint) in entries {
        if let Some(rule) = address_rule(endpoint) {
            keys.push(format!("proxy.endpoints.{name}.{rule}"));
        }
    }
    for (i, plugin) in plugins.iter().enumerate() {
        if limits_by_address(plugin) {
            keys.push(format!("plugins[{i}]"));
        }
    }
    let (first, rest) = keys.split_first()?;
    // Validation reports a list that is invalid.
    let problem = address_problem(&TrustedProxies::parse(&proxy.trusted_proxies).ok()?)?;
    let others = match rest.len() {
        0 => String::new(),
        count => format!(" (and rules of {count} more entries)"),
    };
    Some(format!("{first}: this rule{others} {problem}"))
}

/// The key of the first rule that reads the client's address, or passes it to an auth service.
fn address_rule(endpoint: &EndpointConfig) -> Option<&'static str> {
    if let Some(access) = &endpoint.access {
        if access.allow_ips.is_some() {
            return Some("access.allow_ips");
        }
        if !access.deny_ips.is_empty() {
            return Some("access.deny_ips");
        }
        if access.any_of.iter().flatten().any(|method| method.ips.is_some() || method.forward_auth.is_some())
        {
            return Some("access.any_of");
        }
    }
    let limit = endpoint.rate_limit.as_ref()?;
    (limit.by == RateLimitKey::Address).then_some("rate_limit")
}

fn limits_by_address(plugin: &PluginConfig) -> bool {
    plugin.path == Path::new("builtin:rate-limit") && plugin.config.get("by").is_none_or(|by| by == "address")
}

/// The same finding for the `allow_ips` of agents' listeners, which the configuration does not show.
#[derive(Default)]
pub(crate) struct ListenerTrustWarning {
    is_logged: AtomicBool,
}

impl ListenerTrustWarning {
    /// Logs it for the first listener that has an IP list.
    pub(crate) fn log_once(&self, problem: &str) {
        if !self.is_logged.swap(true, Relaxed) {
            warn!("a listener's allow_ips {problem}");
        }
    }
}
