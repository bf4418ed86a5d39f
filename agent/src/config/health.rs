//! The `listeners[].health` section: active health checks.

use http::StatusCode;
use http::uri::{Authority, PathAndQuery};
use piko_units::{HumanDuration, Invalid, text_or_number};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{HttpScheme, ServiceAddr};

/// An active health check. Set exactly one of `http` and `tcp`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HealthConfig {
    /// Check with a `GET` request on a dedicated connection.
    pub http: Option<HttpHealthConfig>,
    /// Check by connecting, including the TLS handshake for an `https` address.
    pub tcp: Option<TcpHealthConfig>,
    /// Time between checks.
    pub interval: HumanDuration,
    /// Time limit for one check. Must not exceed `interval`.
    pub timeout: HumanDuration,
    /// Consecutive successes after which an unhealthy service becomes healthy.
    pub healthy_after: u32,
    /// Consecutive failures after which a service becomes unhealthy. The very first result applies immediately.
    pub unhealthy_after: u32,
}

/// An HTTP health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpHealthConfig {
    /// Request path, from the server's root. A path prefix in the listener's `addr` is not prepended.
    pub path: String,
    /// Status or range of statuses that count as healthy: `200` or `200-399`.
    #[serde(deserialize_with = "text_or_number")]
    #[schemars(extend("type" = ["string", "integer"]))]
    pub expect: String,
}

/// A TCP health check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TcpHealthConfig {}

/// The validated kind of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// An HTTP request: the path, the `Host`, and the inclusive range of healthy statuses.
    Http(PathAndQuery, String, (StatusCode, StatusCode)),
    /// A connection attempt.
    Tcp,
}

/// A validated health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The kind of check.
    pub question: Question,
    /// Time between checks.
    pub interval: std::time::Duration,
    /// Time limit for one check.
    pub timeout: std::time::Duration,
    /// Consecutive successes needed to become healthy.
    pub healthy_after: u32,
    /// Consecutive failures needed to become unhealthy.
    pub unhealthy_after: u32,
}

impl Default for HealthConfig {
    fn default() -> Self {
        HealthConfig {
            http: None,
            tcp: None,
            interval: HumanDuration::secs(10),
            timeout: HumanDuration::secs(2),
            healthy_after: 2,
            unhealthy_after: 3,
        }
    }
}

impl Default for HttpHealthConfig {
    fn default() -> Self {
        HttpHealthConfig { path: "/".into(), expect: "200-399".into() }
    }
}

impl HealthConfig {
    /// Validates the check for a service. `host` is the listener's `Host` override, and `key` the path of this section.
    pub(super) fn resolve(
        &self,
        key: &str,
        service: &ServiceAddr,
        host: Option<&Authority>,
    ) -> Result<Health, Invalid> {
        let invalid = |what: &str, message: String| Err(Invalid::new(format!("{key}.{what}"), message));
        let question = match (&self.http, &self.tcp) {
            (Some(_), Some(_)) => return invalid("tcp", "cannot be set together with http; give one".into()),
            (None, None) => {
                return Err(Invalid::new(key, "has no check; set http: {path: /health} or tcp: {}"));
            }
            (None, Some(TcpHealthConfig {})) => Question::Tcp,
            (Some(http), None) => {
                let host = match service {
                    ServiceAddr::Tcp(_) => {
                        return invalid("http", "the listener serves TCP; use tcp: {}".into());
                    }
                    ServiceAddr::Http(http) if http.scheme == HttpScheme::H2c => {
                        return invalid("http", "not supported for h2c services; use tcp: {}".into());
                    }
                    ServiceAddr::Http(http) => {
                        let host = host.cloned().or_else(|| http.authority());
                        host.map_or_else(|| "localhost".into(), |host| host.to_string())
                    }
                };
                let path = if http.path.starts_with('/') { http.path.parse().ok() } else { None };
                let Some(path) = path else {
                    let message = format!("{:?} is not a valid path; use a form like /health", http.path);
                    return invalid("http.path", message);
                };
                let Some(expect) = statuses(&http.expect) else {
                    let message =
                        format!("{:?} is not a valid status; use a form like 200 or 200-399", http.expect);
                    return invalid("http.expect", message);
                };
                Question::Http(path, host, expect)
            }
        };
        let interval = self.interval.get();
        let timeout = self.timeout.get();
        for (what, value) in [("interval", interval), ("timeout", timeout)] {
            if value.is_zero() {
                return invalid(what, "must be more than 0".into());
            }
        }
        if timeout > interval {
            return invalid(
                "timeout",
                format!(
                    "must not be longer than the interval, but is {timeout:?}; set it to at most {interval:?}"
                ),
            );
        }
        for (what, value) in
            [("healthy_after", self.healthy_after), ("unhealthy_after", self.unhealthy_after)]
        {
            if value == 0 {
                return invalid(what, "must be more than 0".into());
            }
        }
        let healthy_after = self.healthy_after;
        let unhealthy_after = self.unhealthy_after;
        Ok(Health { question, interval, timeout, healthy_after, unhealthy_after })
    }
}

/// `200` or `200-399`.
fn statuses(text: &str) -> Option<(StatusCode, StatusCode)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let status = |text: &str| text.trim().parse::<StatusCode>().ok().filter(|status| status.as_u16() < 600);
    let first = status(first)?;
    let last = status(last)?;
    (first <= last).then_some((first, last))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::config::{AgentConfig, HostHeader, ListenerConfig, Protocol, parse_addr};

    fn check(yaml: &str, addr: &str, protocol: Protocol) -> Result<Health, Invalid> {
        let config: HealthConfig = serde_json::from_str(yaml).unwrap();
        config.resolve("health", &parse_addr(addr, protocol).unwrap(), None)
    }

    /// A service that accepts only one host name would otherwise fail its checks while serving clients normally.
    #[test]
    fn check_uses_the_listeners_host_header() {
        let mut listener = ListenerConfig::new("a", "4000", Protocol::Http);
        listener.health =
            Some(HealthConfig { http: Some(HttpHealthConfig::default()), ..HealthConfig::default() });
        for (host, called) in [("keep", "localhost:4000"), ("app.example", "app.example")] {
            listener.host_header = HostHeader::from(host.to_owned());
            let config = AgentConfig { listeners: vec![listener.clone()], ..AgentConfig::default() };
            let health = config.resolve().unwrap().remove(0).health.unwrap();
            assert!(matches!(&health.question, Question::Http(_, host, _) if host == called), "{health:?}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected_by_key() {
        let http = |text: &str| check(text, "4000", Protocol::Http);
        let valid =
            http(r#"{"http": {"path": "/up?x=1", "expect": 200}, "interval": "1s", "timeout": "1s"}"#);
        let ok = StatusCode::OK;
        let host = "localhost:4000".to_owned();
        assert_eq!(valid.unwrap().question, Question::Http("/up?x=1".parse().unwrap(), host, (ok, ok)));
        for (invalid, key) in [
            ("{}", "health"),
            (r#"{"http": {}, "tcp": {}}"#, "health.tcp"),
            (r#"{"http": {"path": "health"}}"#, "health.http.path"),
            (r#"{"http": {"path": "/a b"}}"#, "health.http.path"),
            (r#"{"http": {"path": ""}}"#, "health.http.path"),
            (r#"{"http": {"expect": "2xx"}}"#, "health.http.expect"),
            (r#"{"http": {"expect": "399-200"}}"#, "health.http.expect"),
            (r#"{"http": {"expect": "200-999"}}"#, "health.http.expect"),
            (r#"{"tcp": {}, "interval": "1s", "timeout": "2s"}"#, "health.timeout"),
            (r#"{"tcp": {}, "interval": "0s", "timeout": "0s"}"#, "health.interval"),
            (r#"{"tcp": {}, "healthy_after": 0}"#, "health.healthy_after"),
            (r#"{"tcp": {}, "unhealthy_after": 0}"#, "health.unhealthy_after"),
        ] {
            assert_eq!(http(invalid).unwrap_err().key, key, "{invalid}");
        }
        assert_eq!(check(r#"{"http": {}}"#, "22", Protocol::Tcp).unwrap_err().key, "health.http");
        assert_eq!(check(r#"{"http": {}}"#, "h2c://x:1", Protocol::Http).unwrap_err().key, "health.http");
        assert_eq!(check(r#"{"tcp": {}}"#, "22", Protocol::Tcp).unwrap().question, Question::Tcp);
    }
}
