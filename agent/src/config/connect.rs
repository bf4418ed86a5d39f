//! The `connect` section: the agent's connection to the cluster.

use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_tunnel::agent_info::{check_labels, check_name};
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::headers::ExtraHeaders;
use super::labels::Labels;
use super::url::{ServerUrl, shown};

/// The supported URL schemes of a forward proxy.
pub(crate) const PROXY_SCHEMES: [&str; 4] = ["http", "https", "socks5", "socks5h"];
/// The accepted forms of a proxy URL, for error messages.
pub(crate) const PROXY_URL_FORMS: &str = "http://host:3128 (or https://, socks5://, socks5h://)";

/// Each tunnel costs memory and keepalive traffic on both ends, and two are enough to survive the loss of one.
const MAX_TUNNELS: usize = 8;

/// The connection to the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectConfig {
    /// URL of the cluster's upstream port, usually behind a load balancer. A path is used as a prefix.
    pub url: String,
    /// Bearer token.
    pub token: Secret,
    /// File that contains the token. When it changes, open tunnels switch to the new token.
    pub token_file: Option<PathBuf>,
    /// Program and arguments that print a token, run without a shell. It runs before each connection, and again before
    /// a JWT expires. Open tunnels switch to the new token.
    pub token_command: Vec<String>,
    /// The agent's name in `piko agents` and in events. It grants no access. Default: the host name.
    pub name: String,
    /// Labels to find the agent by, as `{region: eu}` or `[region=eu]`. They grant no access.
    pub labels: Labels,
    /// The tenant whose keys verify the token.
    pub tenant_id: String,
    /// Time limit for the first connection. After that, the agent reconnects indefinitely.
    pub timeout: HumanDuration,
    /// Number of tunnels, from 1 to 8, each to a different node, so that clients do not notice the loss of one. A
    /// smaller cluster gets one per node.
    pub tunnels: usize,
    /// Maximum connections to the nodes, counting tunnels, lanes and attempts, for a proxy or load balancer that limits
    /// them. If a new tunnel needs one, a lane is closed, or else a replaced tunnel with its sessions. Default: no limit.
    pub max_connections: Option<usize>,
    /// Extra headers for the handshake request, as `NAME: VALUE`, for example for a gateway in front of the nodes.
    pub headers: ExtraHeaders,
    /// `auto`, `upgrade` or `websocket`.
    pub transport: Transport,
    /// Forward proxy: `http://user:password@host:3128`, `https://…`, `socks5://…`, or `socks5h://…` to let the proxy
    /// resolve names. An `https` proxy must be trusted by the system or by `tls.root_cas`. If empty, `HTTPS_PROXY` (for
    /// https), `HTTP_PROXY` (for http) or `ALL_PROXY` applies, except for hosts in `NO_PROXY`.
    pub proxy_url: Secret,
    /// TLS settings for an `https` URL.
    pub tls: ClientTlsConfig,
}

/// The way a connection to a node is upgraded from HTTP to a byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// Piko's own upgrade, falling back to WebSocket if an intermediary blocks it.
    #[default]
    Auto,
    /// Piko's own upgrade only.
    Upgrade,
    /// WebSocket only. Saves the failed first attempt behind a load balancer that allows no other upgrade.
    Websocket,
}

impl Default for ConnectConfig {
    fn default() -> Self {
        ConnectConfig {
            url: "http://localhost:8001".into(),
            token: Secret::default(),
            token_file: None,
            token_command: Vec::new(),
            name: String::new(),
            labels: Labels::default(),
            tenant_id: String::new(),
            timeout: HumanDuration::secs(30),
            tunnels: 2,
            max_connections: None,
            headers: ExtraHeaders::default(),
            transport: Transport::Auto,
            proxy_url: Secret::default(),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl ConnectConfig {
    /// Parses and validates `url`.
    pub fn parsed_url(&self) -> Result<ServerUrl, Invalid> {
        let invalid = || {
            Invalid::new(
                "connect.url",
                format!("invalid url: {:?}; use a form like http://localhost:8001", self.shown_url()),
            )
        };
        // Piko in Go also accepts the WebSocket schemes, which name the same ports.
        let url = match self.url.trim().split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("ws") => format!("http://{rest}"),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("wss") => format!("https://{rest}"),
            _ => self.url.clone(),
        };
        let url: ServerUrl = url.parse().map_err(|_| invalid())?;
        if matches!(url.scheme(), "http" | "https") { Ok(url) } else { Err(invalid()) }
    }

    /// Returns the number of tunnels that `max_connections` leaves room for.
    pub(crate) fn wanted_tunnels(&self) -> usize {
        self.tunnels.min(self.max_connections.unwrap_or(usize::MAX))
    }

    /// Returns the URL with credentials redacted, for logs.
    pub fn shown_url(&self) -> String {
        shown(&self.url)
    }

    /// Warns about a token sent in plaintext, and about ignored credentials in the URL.
    pub(super) fn warnings(&self) -> Vec<String> {
        let Ok(url) = self.parsed_url() else { return Vec::new() };
        let mut all = Vec::new();
        let token = !self.token.is_empty() || self.token_file.is_some() || !self.token_command.is_empty();
        if token && url.is_in_clear() {
            let url = self.shown_url();
            all.push(format!(
                "connect.url: {url} is not encrypted: the token can be read in transit; use https"
            ));
        }
        if url.has_user() {
            all.push("connect.url: user and password in it are not sent; use a token instead".into());
        }
        all
    }

    /// Parses and validates `proxy_url`, if set.
    pub fn parsed_proxy_url(&self) -> Result<Option<ServerUrl>, Invalid> {
        if self.proxy_url.is_empty() {
            return Ok(None);
        }
        // The URL is not echoed, since it may contain a password.
        let message = format!("invalid proxy url; use a form like {PROXY_URL_FORMS}");
        let invalid = || Invalid::new("connect.proxy_url", message.clone());
        let url: ServerUrl = self.proxy_url.expose().parse().map_err(|_| invalid())?;
        if PROXY_SCHEMES.contains(&url.scheme()) { Ok(Some(url)) } else { Err(invalid()) }
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.check_usable()?;
        if self.tunnels > MAX_TUNNELS {
            return Err(invalid_tunnels());
        }
        if !self.token.is_empty() && self.token_file.is_some() {
            return Err(Invalid::new(
                "connect.token_file",
                "cannot be set together with connect.token; remove that, or unset PIKO_CONNECT_TOKEN",
            ));
        }
        self.tls.validate("connect.tls")
    }

    /// Runs the part of `validate` without which no connection can work.
    pub(crate) fn check_usable(&self) -> Result<(), Invalid> {
        let url = self.parsed_url()?;
        if self.timeout.get().is_zero() {
            return Err(Invalid::new("connect.timeout", "must be more than 0"));
        }
        if self.tunnels == 0 {
            return Err(invalid_tunnels());
        }
        if self.max_connections == Some(0) {
            return Err(Invalid::new(
                "connect.max_connections",
                "must be at least 1; remove it for no limit",
            ));
        }
        if !self.token_command.is_empty() && (!self.token.is_empty() || self.token_file.is_some()) {
            let message = "cannot be set together with connect.token or connect.token_file";
            return Err(Invalid::new("connect.token_command", message));
        }
        check_name(&self.name).map_err(|message| Invalid::new("connect.name", message))?;
        check_labels(&self.labels.0).map_err(|message| Invalid::new("connect.labels", message))?;
        self.parsed_proxy_url()?;
        if url.scheme() == "https" { self.tls.validate("connect.tls") } else { Ok(()) }
    }
}

pub(super) const TOKEN_SOURCES: &[&str] = &["connect.token", "connect.token_file", "connect.token_command"];

fn invalid_tunnels() -> Invalid {
    Invalid::new("connect.tunnels", format!("must be from 1 to {MAX_TUNNELS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn websocket_schemes_stand_for_http_and_https() {
        for (url, parsed) in [("ws://a:1/b", "http://a:1/b"), ("WSS://a", "https://a/")] {
            let config = ConnectConfig { url: url.into(), ..ConnectConfig::default() };
            assert_eq!(config.parsed_url().map(|url| url.to_string()), Ok(parsed.into()));
        }
    }

    #[test]
    fn plaintext_token_causes_a_warning() {
        let warns = |url: &str, token: &str| {
            let token = Secret::from(token.to_owned());
            ConnectConfig { url: url.into(), token, ..ConnectConfig::default() }.warnings()
        };
        for url in
            ["http://localhost:8001", "http://127.0.0.2:8001", "http://[::1]:8001", "https://piko.example"]
        {
            assert!(warns(url, "t").is_empty(), "{url}");
        }
        assert!(warns("http://piko.example:8001", "").is_empty(), "no token");
        let warnings = warns("http://user:hunter2@piko.example:8001", "t");
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("https") && !warnings.concat().contains("hunter2"), "{warnings:?}");
    }
}
