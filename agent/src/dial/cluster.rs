//! The cluster as a dial target: its URL, credentials, TLS settings and forward proxy.

use std::io;
use std::path::{Path, PathBuf};

use piko_net::tls::LiveClientTls;
use piko_units::{Invalid, file};

use super::proxy_env;
use super::{DialOptions, LostTunnels, NodeConnection, Purpose};
use crate::config::ConnectConfig;
use crate::error::{AgentError, DialError};

/// A validated dial target.
pub(crate) struct Cluster {
    options: DialOptions,
    /// Read for each connection, so that the token can be rotated.
    token_file: Option<PathBuf>,
    /// Reloaded when its files change.
    tls: Option<LiveClientTls>,
    pub(crate) lost: LostTunnels,
}

impl Cluster {
    /// Reads the token and TLS files without connecting.
    pub(crate) fn new(connect: &ConnectConfig) -> Result<Cluster, AgentError> {
        let token = match &connect.token_file {
            Some(path) => read_token(path)?,
            None => parse_token(connect.token.expose())
                .map_err(|message| AgentError::Config(Invalid::new("connect.token", message)))?,
        };
        let url = connect.parsed_url().map_err(AgentError::Config)?;
        let tls = match url.scheme() {
            "https" => Some(LiveClientTls::load(&connect.tls)?),
            _ => None,
        };
        let proxy = proxy_env::proxy(connect, &url)?;
        let first = tls.as_ref().map(LiveClientTls::current);
        let options = DialOptions {
            url,
            token,
            tenant_id: (!connect.tenant_id.is_empty()).then(|| connect.tenant_id.clone()),
            agent_id: format!("agent-{:08x}", rand::random::<u32>()),
            headers: connect.headers.map().clone(),
            transport: connect.transport,
            tls: first.as_ref().map(|tls| tls.config.clone()),
            server_name: first.and_then(|tls| tls.server_name),
            proxy,
            prefer_websocket: false,
        };
        Ok(Cluster { options, token_file: connect.token_file.clone(), tls, lost: LostTunnels::default() })
    }

    /// Makes `connect.transport: auto` try WebSocket first.
    pub(crate) fn prefer_websocket(&mut self) {
        self.options.prefer_websocket = true;
    }

    /// Whether nodes authenticate the agent by its token file. `x-piko-authorization` would take precedence.
    pub(crate) fn has_renewable_token(&self) -> bool {
        self.token_file.is_some() && !self.options.headers.contains_key(piko_wire::headers::AUTHORIZATION)
    }

    /// The token that the file holds now, if it is readable.
    pub(crate) fn current_token(&self) -> Option<String> {
        read_token(self.token_file.as_deref()?).ok().flatten()
    }

    /// Connects to any node of the cluster.
    pub(crate) async fn dial(&self, purpose: &Purpose) -> Result<NodeConnection, AgentError> {
        let mut options = self.options.clone();
        if let Some(path) = &self.token_file {
            options.token = read_token(path)?;
        }
        if let Some(tls) = &self.tls {
            options.tls = Some(tls.current().config);
        }
        let is_tunnel = matches!(purpose, Purpose::Tunnel { .. });
        let lost = if is_tunnel { self.lost.write(&mut options.headers) } else { Vec::new() };
        let dialed = super::dial(&options, purpose).await;
        // A node acts on the report before it refuses a second tunnel.
        if matches!(dialed, Ok(_) | Err(DialError::Refused { status: http::StatusCode::CONFLICT, .. })) {
            self.lost.reported(&lost);
        }
        Ok(dialed?)
    }
}

fn read_token(path: &Path) -> Result<Option<String>, AgentError> {
    let text = file::read_secret(path).map_err(AgentError::TokenFile)?;
    parse_token(&text)
        .map_err(|message| AgentError::TokenFile(io::Error::new(io::ErrorKind::InvalidData, message)))
}

/// `None` for an empty token. One that cannot be a header value is an error: it would otherwise not be sent.
fn parse_token(text: &str) -> Result<Option<String>, &'static str> {
    match text.trim() {
        "" => Ok(None),
        token if token.contains(char::is_control) => {
            Err("has several lines or control characters; it must be the token alone, on one line")
        }
        token => Ok(Some(token.to_owned())),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn token_is_one_trimmed_line() {
        assert_eq!(parse_token("a.b.c\n"), Ok(Some("a.b.c".into())));
        assert_eq!(parse_token(" \n"), Ok(None));
        assert!(parse_token("# mine\na.b.c").unwrap_err().contains("one line"));
    }

    #[cfg(unix)]
    #[test]
    fn a_token_from_a_pipe_serves_every_connection() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all("\u{feff}a.b.c\r\n".as_bytes()).unwrap();
        drop(writer);
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        for _ in 0..2 {
            assert_eq!(read_token(&path).unwrap().as_deref(), Some("a.b.c"));
        }
    }
}
