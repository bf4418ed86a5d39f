//! Validation and merging of `listeners` and `endpoints`.

use std::collections::HashMap;
use std::sync::Arc;

use piko_service::client::header_case::HeaderCase;
use piko_telemetry::access_log::Side;
use piko_tunnel::limits::MAX_LISTENERS;
use piko_tunnel::stream::timeout::{DEFAULT_CONNECT_TIMEOUT, DEFAULT_SERVICE_TIMEOUT};
use piko_units::{HumanDuration, Invalid};
use piko_wire::EndpointId;

use super::address::{Protocol, ServiceAddr, directory, parse_addr};
use super::listener::{HostHeader, Listener, ListenerConfig};
use super::policy::{self, check_basic_auth};
use super::resolved::{Availability, ResolvedListener};
use super::{AgentConfig, destinations, exposure, route};

impl AgentConfig {
    /// Validates and returns the listeners from both `listeners` and `endpoints`.
    pub fn resolve(&self) -> Result<Vec<Listener>, Invalid> {
        Ok(self.resolve_all()?.into_iter().map(|resolved| resolved.listener).collect())
    }

    /// Validates and returns the listeners like [`AgentConfig::resolve`], together with their `destinations`.
    pub fn resolve_all(&self) -> Result<Vec<ResolvedListener>, Invalid> {
        let mut listeners: Vec<ResolvedListener> = Vec::new();
        let mut positions: HashMap<EndpointId, usize> = HashMap::new();
        let long = self.listeners.iter().enumerate().map(|(i, l)| (format!("listeners[{i}]"), l.clone()));
        let short = self.endpoints.iter().enumerate().map(|(i, text)| {
            let key = format!("endpoints[{i}]");
            let config = parse_shorthand(&key, text)?;
            Ok((key, config))
        });

        for listener in long.map(Ok).chain(short) {
            let (key, config) = listener?;
            let listener = self.resolve_listener(&key, config)?;
            match positions.get(&listener.endpoint).map(|at| &listeners[*at]) {
                None if listeners.len() == MAX_LISTENERS => {
                    let list = key.split('[').next().unwrap_or_default();
                    let message = format!(
                        "exceeds the limit of {MAX_LISTENERS} listeners; split them over several agents"
                    );
                    return Err(Invalid::new(list, message));
                }
                None => {
                    positions.insert(listener.endpoint.clone(), listeners.len());
                    listeners.push(listener);
                }
                Some(same) if *same == listener => {}
                Some(other) => return Err(Invalid::new(key, conflict_message(other, &listener))),
            }
        }
        Ok(listeners)
    }

    /// Validates the listener at `key`, and fills in the agent's defaults.
    pub(crate) fn resolve_listener(
        &self,
        key: &str,
        config: ListenerConfig,
    ) -> Result<ResolvedListener, Invalid> {
        self.resolve_as(key, config, Availability::Serving)
    }

    /// Validates a listener that refuses every stream, and so needs no address.
    pub(crate) fn resolve_closed(&self, config: ListenerConfig) -> Result<ResolvedListener, Invalid> {
        self.resolve_as("", config, Availability::Closed)
    }

    fn resolve_as(
        &self,
        key: &str,
        mut config: ListenerConfig,
        availability: Availability,
    ) -> Result<ResolvedListener, Invalid> {
        let endpoint: EndpointId = config.endpoint_id.parse().map_err(|e| {
            Invalid::new(format!("{key}.endpoint_id"), format!("{:?}: {e}", config.endpoint_id))
        })?;
        // Next to `addr`, an empty list spells the default.
        if !config.addr.is_empty() && destinations::as_written(&config.destinations).is_empty() {
            config.destinations.clear();
        }
        let (allowed, service) = match config.destinations.is_empty() {
            true if availability == Availability::Closed && config.addr.is_empty() => {
                (None, destinations::unspecified(config.protocol, "localhost".into()))
            }
            true => (None, service(&config).map_err(|message| Invalid::new(format!("{key}.addr"), message))?),
            false => {
                destinations::resolve(key, &config).map(|(list, service)| (Some(Arc::new(list)), service))?
            }
        };
        let remote_port = exposure::resolve(key, &config, &service)?;
        let access_log = config.access_log.unwrap_or_else(|| self.access_log.clone());
        access_log.validate(&format!("{key}.access_log"), Side::Agent)?;
        let http_client = config.http_client.unwrap_or_else(|| self.http_client.clone());
        http_client.validate(&format!("{key}.http_client"))?;
        config.tls.validate(&format!("{key}.tls"))?;
        let host = match &service {
            ServiceAddr::Http(http) => config.host_header.resolve(http),
            ServiceAddr::Tcp(_) if config.host_header == HostHeader::Keep => Ok(None),
            ServiceAddr::Tcp(_) => Err("applies only to HTTP; a TCP service receives raw bytes".into()),
        };
        let host = host.map_err(|e| Invalid::new(format!("{key}.host_header"), e))?;
        if config.proxy_protocol.is_some() && matches!(service, ServiceAddr::Http(_)) {
            let message = "requires protocol: tcp; an HTTP service reads X-Forwarded-For";
            return Err(Invalid::new(format!("{key}.proxy_protocol"), message));
        }
        let login = config.basic_auth.as_ref().map(|login| check_basic_auth(login, &service)).transpose();
        login.map_err(|e| Invalid::new(format!("{key}.basic_auth"), e))?;
        policy::validate(key, &config.allow_ips, &config.logins, &service)?;
        if !config.routes.is_empty() && matches!(service, ServiceAddr::Tcp(_)) {
            let message = "applies only to HTTP; a TCP service receives raw bytes";
            return Err(Invalid::new(format!("{key}.routes"), message));
        }
        let routes = route::resolve(key, &config.routes, |http| config.host_header.resolve(http))?;
        let health = config.health.as_ref();
        let health = health.map(|health| health.resolve(&format!("{key}.health"), &service, host.as_ref()));
        let health = health.transpose()?;
        let timeout = config.timeout.unwrap_or_else(|| self.default_timeout(&service));
        let listener = Listener {
            endpoint,
            service,
            udp: config.udp,
            hosts: config.hosts,
            remote_port,
            proxy_protocol: config.proxy_protocol,
            timeout,
            access_log,
            http_client,
            tls: config.tls,
            host,
            rewrite_responses: config.rewrite_responses,
            upgrades: config.upgrades,
            basic_auth: config.basic_auth,
            allow_ips: config.allow_ips,
            logins: config.logins,
            routes,
            priority: config.priority,
            health,
        };
        Ok(ResolvedListener {
            listener,
            destinations: config.destinations,
            allowed,
            replicas: Vec::new(),
            rules: None,
            host_rule: Default::default(),
            is_virtual: false,
            availability,
            host_owners: Default::default(),
            header_case: if config.lowercase_headers { HeaderCase::Lower } else { HeaderCase::Capitalized },
        })
    }

    fn default_timeout(&self, service: &ServiceAddr) -> HumanDuration {
        if matches!(service, ServiceAddr::Tcp(_)) && self.timeout.get() == DEFAULT_SERVICE_TIMEOUT {
            return HumanDuration::secs(DEFAULT_CONNECT_TIMEOUT.as_secs());
        }
        self.timeout
    }
}

fn service(config: &ListenerConfig) -> Result<ServiceAddr, String> {
    if config.addr.is_empty() {
        return Err("is missing; set a service address such as localhost:4000, or destinations".into());
    }
    directory(&config.addr, config.protocol)
        .unwrap_or_else(|| parse_addr(&config.addr, config.protocol).map_err(|e| e.to_string()))
}

/// Parses an item of `endpoints`, such as `my-endpoint/localhost:4000`.
fn parse_shorthand(key: &str, text: &str) -> Result<ListenerConfig, Invalid> {
    let Some((endpoint_id, addr)) = text.split_once('/') else {
        let message = format!("invalid endpoint: {text:?}; use a form like my-endpoint/localhost:4000");
        return Err(Invalid::new(key, message));
    };
    Ok(ListenerConfig::new(endpoint_id, addr, Protocol::Http))
}

/// Describes a conflict between two listeners on one endpoint. Ignoring either could silently drop its `basic_auth`.
fn conflict_message(one: &ResolvedListener, other: &ResolvedListener) -> String {
    let endpoint = &one.endpoint;
    if one.shown_addr() == other.shown_addr() {
        return format!("endpoint {endpoint} has two listeners with different keys; keep one of them");
    }
    format!(
        "endpoint {endpoint} has two services, {} and {}; keep one of them",
        one.shown_addr(),
        other.shown_addr()
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::uri::Authority;

    use super::*;

    #[test]
    fn one_endpoint_has_one_service() {
        let endpoints = |list: &[&str]| AgentConfig {
            endpoints: list.iter().map(|e| e.to_string()).collect(),
            ..AgentConfig::default()
        };
        assert_eq!(endpoints(&["a/localhost:1", "b/localhost:2"]).resolve().unwrap().len(), 2);
        let twice = endpoints(&["a/localhost:1", "a/localhost:2"]).resolve().unwrap_err();
        assert!(twice.message.contains("two services"), "{twice:?}");
        assert!(endpoints(&["a"]).resolve().unwrap_err().message.contains("my-endpoint/localhost:4000"));
    }

    #[test]
    fn keywords_of_ngrok_are_no_host_names() {
        assert_eq!(HostHeader::from("preserve".to_owned()), HostHeader::Keep);
        assert_eq!(HostHeader::from("rewrite".to_owned()), HostHeader::Service);
    }

    #[test]
    fn only_http_gets_ten_minutes_by_default() {
        let seconds = |agent: &str, listener: &str| {
            let config =
                format!(r#"{{{agent} "listeners": [{{"endpoint_id": "a", "addr": 1, {listener}}}]}}"#);
            listeners(&config).unwrap()[0].timeout.get().as_secs()
        };
        assert_eq!(seconds("", r#""protocol": "http""#), 600);
        assert_eq!(seconds("", r#""protocol": "tcp""#), 60);
        assert_eq!(seconds("", r#""protocol": "tcp", "timeout": "10m""#), 600);
        assert_eq!(seconds(r#""timeout": "2m","#, r#""protocol": "tcp""#), 120);
    }

    #[test]
    fn listeners_are_limited_to_what_a_node_accepts() {
        let endpoints = (0..MAX_LISTENERS).map(|n| format!("e{n}/localhost:1")).collect();
        let mut config = AgentConfig { endpoints, ..AgentConfig::default() };
        assert_eq!(config.resolve().unwrap().len(), MAX_LISTENERS);
        config.listeners.push(ListenerConfig::new("more", "1", Protocol::Http));
        assert!(config.resolve().unwrap_err().message.contains("limit of 10000 listeners"));
    }

    fn listeners(yaml: &str) -> Result<Vec<Listener>, String> {
        let config: AgentConfig = serde_json::from_str(yaml).map_err(|e| e.to_string())?;
        config.resolve().map_err(|invalid| format!("{}: {}", invalid.key, invalid.message))
    }

    /// Dropping a differing duplicate could drop its `basic_auth` and leave the service open.
    #[test]
    fn duplicate_listener_is_dropped_only_if_identical() {
        let open = r#"{"endpoint_id": "a", "addr": 4000}"#;
        let same = r#"{"endpoint_id": "a", "addr": "localhost:4000"}"#;
        let locked = r#"{"endpoint_id": "a", "addr": 4000, "basic_auth": "me:open"}"#;
        let both = |second: &str| listeners(&format!(r#"{{"listeners": [{open}, {second}]}}"#));
        assert_eq!(both(same).unwrap().len(), 1);
        let refused = both(locked).unwrap_err();
        assert!(refused.starts_with("listeners[1]: ") && refused.contains("two listeners"), "{refused}");
    }

    /// These values result from `"${LOGIN:}"` and unquoted `${LOGIN:}` when the variable is unset.
    #[test]
    fn empty_basic_auth_is_rejected() {
        let with = |more: &str| {
            listeners(&format!(r#"{{"listeners": [{{"endpoint_id": "a", "addr": 4000{more}}}]}}"#))
        };
        assert_eq!(with("").unwrap()[0].basic_auth, None);
        assert_eq!(
            with(r#", "basic_auth": "me:open""#).unwrap()[0].basic_auth,
            Some("me:open".to_owned().into())
        );
        assert!(with(r#", "basic_auth": """#).unwrap_err().contains("is empty"));
        with(r#", "basic_auth": null"#).unwrap_err();
    }

    #[test]
    fn invalid_policies_and_routes_name_their_key() {
        let with = |more: &str| {
            listeners(&format!(r#"{{"listeners": [{{"endpoint_id": "a", "addr": 4000, {more}}}]}}"#))
        };
        with(r#""allow_ips": ["10.0.0.0/8", "::1", "fd00::/64"], "logins": [{"name": "a"}]"#).unwrap();
        assert_eq!(
            with(r#""basic_auth": ["a:1", "b:2"]"#).unwrap()[0].basic_auth,
            Some("a:1\nb:2".to_owned().into())
        );
        let too_many = format!(r#""allow_ips": {:?}"#, vec!["10.0.0.1"; 4000]);
        for (more, expected) in [
            (r#""allow_ips": []"#, "would allow everyone"),
            (r#""allow_ips": ["::1", "10.0.0.0/33"]"#, "listeners[0].allow_ips[1]: "),
            (too_many.as_str(), "exceed 32 KiB"),
            (r#""logins": [{"name": ""}]"#, "logins[0].name: "),
            (r#""logins": [{"name": "a", "allow_emails": ["*example.com"]}]"#, "allow_emails[0]: "),
            (r#""protocol": "tcp", "logins": [{"name": "a"}]"#, "logins: applies only to HTTP"),
            (r#""protocol": "tcp", "routes": [{"path": "/a", "addr": 1}]"#, "routes: applies only to HTTP"),
            (r#""routes": [{"path": "/a", "addr": "x"}]"#, "routes[0].addr: "),
            (r#""routes": [{"path": "/a", "addr": 1}, {"path": "/a/b", "addr": 2}]"#, "is unreachable"),
            (r#""basic_auth": []"#, "is empty"),
            (r#""basic_auth": ["a:1", "b"]"#, "must be USER:PASSWORD"),
        ] {
            let refused = with(more).unwrap_err();
            assert!(refused.contains(expected), "{expected}: {refused}");
        }
    }

    #[test]
    fn udp_hosts_and_remote_port() {
        let with = |more: &str| {
            listeners(&format!(r#"{{"listeners": [{{"endpoint_id": "a", "addr": 4000, {more}}}]}}"#))
        };
        let udp = with(r#""protocol": "udp", "remote_port": "auto""#).unwrap().remove(0);
        assert_eq!((udp.udp, udp.remote_port), (true, Some(0)));
        let tcp = with(r#""protocol": "tcp", "remote_port": 15432"#).unwrap().remove(0);
        assert_eq!((tcp.udp, tcp.remote_port), (false, Some(15432)));
        with(r#""hosts": ["example.org", "*.example.org", "bücher.example"]"#).unwrap();
        for (more, expected) in [
            (r#""hosts": ["https://example.org"]"#, "hosts[0]: "),
            (r#""remote_port": 15432"#, "remote_port: requires protocol"),
            (r#""protocol": "tcp", "remote_port": 0"#, "remote_port: must be a port"),
            (r#""udp": true"#, "udp: does not apply to HTTP"),
            (r#""protocol": "udp", "proxy_protocol": "v2""#, "proxy_protocol: does not apply to UDP"),
        ] {
            let refused = with(more).unwrap_err();
            assert!(refused.contains(expected), "{expected}: {refused}");
        }
    }

    #[test]
    fn host_header_is_keep_service_or_a_name() {
        let host = |addr: &str, protocol, host: &str| {
            let mut listener = ListenerConfig::new("a", addr, protocol);
            listener.host_header = HostHeader::from(host.to_owned());
            let config = AgentConfig { listeners: vec![listener], ..AgentConfig::default() };
            let resolved = config.resolve().map(|all| all[0].host.as_ref().map(Authority::to_string));
            resolved.map_err(|invalid| format!("{}: {}", invalid.key, invalid.message))
        };
        assert_eq!(host("1", Protocol::Http, "keep"), Ok(None));
        assert_eq!(host("http://app:1/x", Protocol::Http, "service"), Ok(Some("app:1".into())));
        assert_eq!(host("https://app", Protocol::Http, "service"), Ok(Some("app".into())));
        // ngrok's keyword is not sent as a host name.
        assert_eq!(host("http://app:1", Protocol::Http, "rewrite"), Ok(Some("app:1".into())));
        assert_eq!(host("unix:/run/a", Protocol::Http, "service"), Ok(Some("localhost".into())));
        assert_eq!(host("1", Protocol::Http, "app.example:8080"), Ok(Some("app.example:8080".into())));
        for invalid in ["http://app", "me@app", "a b"] {
            let refused = host("1", Protocol::Http, invalid).unwrap_err();
            assert!(
                refused.starts_with("listeners[0].host_header: ") && refused.contains("keep"),
                "{refused}"
            );
        }
        assert!(host("1", Protocol::Tcp, "service").unwrap_err().contains("bytes"));
    }
}
