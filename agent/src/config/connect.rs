//! The keys of `connect`: the cluster, as an agent sees it.

use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::headers::ExtraHeaders;
use super::url::{ServerUrl, shown};

/// The kinds of proxy that there are, by the scheme of their URL.
pub(crate) const PROXY_SCHEMES: [&str; 4] = ["http", "https", "socks5", "socks5h"];
/// The same for people.
pub(crate) const PROXY_URL_FORMS: &str = "http://host:3128 (or https://, socks5://, socks5h://)";

/// Each costs every node and the agent memory and a few bytes a minute, and two are enough for the loss of one.
const MAX_TUNNELS: usize = 8;

/// The cluster, as an agent sees it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectConfig {
    /// The upstream port of the cluster, usually a load balancer's. A path is kept as prefix.
    pub url: String,
    /// Bearer token.
    pub token: Secret,
    /// A file that holds the token. Read again for each connection.
    pub token_file: Option<PathBuf>,
    /// The tenant whose keys verify the token.
    pub tenant_id: String,
    /// How long the first connect may take. Afterwards the agent tries for ever.
    pub timeout: HumanDuration,
    /// Tunnels at once, each to another node, from 1 to 8: when one is lost, clients notice nothing. Where there are
    /// fewer nodes, fewer.
    pub tunnels: usize,
    /// More headers of the requests for connections, for who stands before the nodes: `NAME: VALUE`.
    pub headers: ExtraHeaders,
    /// `auto`, `upgrade` or `websocket`.
    pub transport: Transport,
    /// A proxy on the way: `http://user:password@host:3128`, `https://…`, or SOCKS 5: `socks5://…`, and `socks5h://…` for
    /// one that looks up names. An `https` one has to be known to the system or to `tls.root_cas`. Empty: the one that
    /// `HTTPS_PROXY` (for https), `HTTP_PROXY` (for http) or `ALL_PROXY` name, but for what `NO_PROXY` excepts.
    pub proxy_url: Secret,
    /// For https.
    pub tls: ClientTlsConfig,
}

/// How a connection to a node changes from HTTP to bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// An upgrade of ours, and WebSocket where something on the way does not pass that.
    #[default]
    Auto,
    /// An upgrade of ours only.
    Upgrade,
    /// WebSocket only: for balancers that pass nothing else, without the failed try before it.
    Websocket,
}

impl Default for ConnectConfig {
    fn default() -> Self {
        ConnectConfig {
            url: "http://localhost:8001".into(),
            token: Secret::default(),
            token_file: None,
            tenant_id: String::new(),
            timeout: HumanDuration::secs(30),
            tunnels: 2,
            headers: ExtraHeaders::default(),
            transport: Transport::Auto,
            proxy_url: Secret::default(),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl ConnectConfig {
    /// The URL, parsed.
    pub fn parsed_url(&self) -> Result<ServerUrl, Invalid> {
        let invalid = || {
            Invalid::new(
                "connect.url",
                format!("invalid url: {:?}; write it like http://localhost:8001", self.shown_url()),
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

    /// The URL as logs may show it.
    pub fn shown_url(&self) -> String {
        shown(&self.url)
    }

    /// A token that others on the way can read, and credentials that nobody looks at.
    pub(super) fn warnings(&self) -> Vec<String> {
        let Ok(url) = self.parsed_url() else { return Vec::new() };
        let mut all = Vec::new();
        let token = !self.token.is_empty() || self.token_file.is_some();
        if token && url.is_in_clear() {
            let url = self.shown_url();
            all.push(format!(
                "connect.url: {url} is not encrypted: all on the way can read the token; use https"
            ));
        }
        if url.has_user() {
            all.push("connect.url: user and password in it are not sent; give a token instead".into());
        }
        all
    }

    /// The proxy on the way, if there is one.
    pub fn parsed_proxy_url(&self) -> Result<Option<ServerUrl>, Invalid> {
        if self.proxy_url.is_empty() {
            return Ok(None);
        }
        // Not repeated in the message: it may hold a password.
        let message = format!("invalid proxy url; write it like {}", PROXY_URL_FORMS);
        let invalid = || Invalid::new("connect.proxy_url", message.clone());
        let url: ServerUrl = self.proxy_url.expose().parse().map_err(|_| invalid())?;
        if PROXY_SCHEMES.contains(&url.scheme()) { Ok(Some(url)) } else { Err(invalid()) }
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.parsed_url()?;
        if self.timeout.get().is_zero() {
            return Err(Invalid::new("connect.timeout", "must be more than 0"));
        }
        if !(1..=MAX_TUNNELS).contains(&self.tunnels) {
            return Err(Invalid::new("connect.tunnels", "must be from 1 to 8"));
        }
        if !self.token.is_empty() && self.token_file.is_some() {
            return Err(Invalid::new("connect.token_file", "cannot be set together with connect.token"));
        }
        self.parsed_proxy_url()?;
        self.tls.validate("connect.tls")
    }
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
    fn a_token_that_all_on_the_way_can_read_is_warned_of() {
        let warns = |url: &str, token: &str| {
            let token = Secret::from(token.to_owned());
            ConnectConfig { url: url.into(), token, ..ConnectConfig::default() }.warnings()
        };
        for url in
            ["http://localhost:8001", "http://127.0.0.2:8001", "http://[::1]:8001", "https://piko.example"]
        {
            assert!(warns(url, "t").is_empty(), "{url}");
        }
        assert!(warns("http://piko.example:8001", "").is_empty(), "nothing to read");
        let warnings = warns("http://user:hunter2@piko.example:8001", "t");
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("https") && !warnings.concat().contains("hunter2"), "{warnings:?}");
    }
}
