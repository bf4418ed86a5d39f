//! The protocols that a Go agent is served for. It declares none, and passes on whatever bytes it gets.
//!
//! A TCP client could send its HTTP service requests that no policy or plugin has seen. So unless
//! `proxy.endpoints.NAME.protocol` decides, TCP is served only where nothing depends on seeing requests.

use piko_plugin_host::{Hook, Hooks};
use piko_wire::{EndpointKey, Protocol};

use crate::config::{EndpointConfig, EndpointProtocol, ProxyConfig};
use crate::matcher::pattern::PatternMap;

/// What the entries of `proxy.endpoints` imply about protocols.
pub(crate) struct ProtocolRules(PatternMap<Rule>);

#[derive(Default, PartialEq)]
struct Rule {
    protocol: Option<EndpointProtocol>,
    /// The entry has a public port, or selects the endpoint by SNI.
    is_for_tcp: bool,
    is_internal: bool,
    /// A key that only HTTP requests are checked against.
    http_guard: Option<&'static str>,
}

/// The decision for one endpoint.
#[derive(Debug, PartialEq)]
pub(super) struct Served {
    pub(super) protocols: Vec<Protocol>,
    /// What rules out TCP, if the operator has not chosen.
    http_guard: Option<&'static str>,
}

impl ProtocolRules {
    pub(super) fn new(proxy: &ProxyConfig) -> ProtocolRules {
        let rules = proxy.endpoints.iter().map(|(pattern, entry)| (pattern.as_str(), Rule::new(entry)));
        ProtocolRules(PatternMap::new(rules.filter(|(_, rule)| *rule != Rule::default())))
    }

    /// `hooks` are those of the plugins that match the endpoint.
    pub(super) fn served(&self, endpoint: &EndpointKey, hooks: Hooks) -> Served {
        let rules = self.0.matching(&endpoint.to_string());
        if let Some(chosen) = rules.iter().rev().find_map(|rule| rule.protocol) {
            let protocols = match chosen {
                EndpointProtocol::Http => vec![Protocol::Http],
                EndpointProtocol::Tcp => vec![Protocol::Tcp],
                EndpointProtocol::Any => vec![Protocol::Http, Protocol::Tcp],
            };
            return Served { protocols, http_guard: None };
        }
        let sees_http = hooks.has(Hook::Request) || hooks.has(Hook::RequestBody) || hooks.sees_response();
        let http_guard = rules
            .iter()
            .find_map(|rule| rule.http_guard)
            .or(sees_http.then_some("a plugin"))
            // Any name below a wildcard may have guards of its own.
            .or(endpoint.endpoint.is_wildcard().then_some("a wildcard name"));
        let is_for_tcp =
            rules.iter().any(|rule| rule.is_for_tcp) || hooks.has(Hook::Connect) && http_guard.is_none();
        // An internal endpoint relies on the guards of those in front of it, whose plugins also reroute TCP connections.
        let http_guard = http_guard.or(rules.iter().any(|rule| rule.is_internal).then_some("internal"));
        let protocols =
            [(!is_for_tcp).then_some(Protocol::Http), http_guard.is_none().then_some(Protocol::Tcp)];
        Served { protocols: protocols.into_iter().flatten().collect(), http_guard }
    }
}

impl Rule {
    fn new(entry: &EndpointConfig) -> Rule {
        let mut methods = entry.access.iter().flat_map(|access| access.any_of.iter().flatten());
        let guards = [
            ("routes", !entry.routes.is_empty()),
            ("headers", entry.headers.is_some()),
            ("cors", entry.cors.is_some()),
            ("max_body", entry.max_body.is_some()),
            ("rate_limit", entry.rate_limit.is_some()),
            // The service may trust the identity headers, which a TCP client could forge.
            ("access.any_of", methods.any(|method| method.ips.is_none())),
        ];
        Rule {
            protocol: entry.protocol,
            is_for_tcp: entry.port.is_some() || entry.tls.is_some(),
            is_internal: entry.internal,
            http_guard: guards.into_iter().find_map(|(key, is_set)| is_set.then_some(key)),
        }
    }
}

impl Served {
    /// Tells the operator why TCP is not served, and how to change that.
    pub(super) fn hint(&self, endpoint: &EndpointKey) -> Option<String> {
        let guard = self.http_guard?;
        Some(format!(
            "TCP connections are not served, because HTTP-only rules may apply ({guard}); to choose, set \
             proxy.endpoints.{endpoint}.protocol to http, tcp or any"
        ))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use Protocol::{Http, Tcp};

    use super::*;

    fn served(endpoints: &str, name: &str, hooks: &[Hook]) -> Vec<Protocol> {
        let proxy: ProxyConfig = serde_yaml::from_str(&format!("endpoints: {{{endpoints}}}")).unwrap();
        ProtocolRules::new(&proxy).served(&name.parse().unwrap(), hooks.iter().copied().collect()).protocols
    }

    #[test]
    fn tcp_is_served_only_where_it_bypasses_nothing() {
        for open in
            ["", "b: {max_body: 1KiB}", "a: {access: {any_of: [{ips: [10.0.0.0/8]}]}, bandwidth: 1MiB}"]
        {
            assert_eq!(served(open, "a", &[Hook::Listen, Hook::Complete]), [Http, Tcp], "{open}");
        }
        for guard in [
            "routes: [{path: /admin, endpoint: b}]",
            "headers: {}",
            "cors: {origins: ['*']}",
            "max_body: 1KiB",
            "rate_limit: {requests: 1, per: 1s}",
            "access: {any_of: [{ips: [10.0.0.0/8]}, {token: {}}]}",
        ] {
            assert_eq!(served(&format!("'*': {{{guard}}}"), "acme/a", &[]), [Http], "{guard}");
        }
        for hook in [Hook::Request, Hook::RequestBody, Hook::Response, Hook::ResponseChunk] {
            assert_eq!(served("", "a", &[hook, Hook::Connect]), [Http], "{hook:?}");
        }
        assert_eq!(served("", "*.s3", &[]), [Http]);
    }

    #[test]
    fn a_plugin_cannot_reroute_tcp_to_an_internal_endpoint() {
        assert_eq!(served("a: {internal: true}", "a", &[]), [Http]);
        assert_eq!(served("a: {internal: true, protocol: tcp}", "a", &[]), [Tcp]);
        assert!(served("a: {internal: true}", "a", &[Hook::Connect]).is_empty());
    }

    #[test]
    fn http_is_not_served_on_a_tcp_endpoint() {
        assert_eq!(served("a: {port: 5432}", "a", &[]), [Tcp]);
        assert_eq!(served("", "a", &[Hook::Connect]), [Tcp]);
        assert!(served("a: {port: 5432}", "a", &[Hook::Request]).is_empty(), "the operator has to choose");
    }

    #[test]
    fn the_most_specific_choice_wins() {
        let endpoints =
            "'*': {protocol: http}, 'db-*': {protocol: tcp}, db-ui: {protocol: any, max_body: 1KiB}";
        assert_eq!(served(endpoints, "shop", &[Hook::Connect]), [Http]);
        assert_eq!(served(endpoints, "db-1", &[Hook::Request]), [Tcp]);
        assert_eq!(served(endpoints, "db-ui", &[]), [Http, Tcp]);
    }
}
