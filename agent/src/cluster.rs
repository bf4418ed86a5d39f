//! How an agent or a forwarder reaches the cluster: where, as whom, and by which way.

use std::path::{Path, PathBuf};

use piko_net::tls::LiveClientTls;

use crate::config::ConnectConfig;
use crate::dial::{self, DialError, DialOptions, LostTunnels, NodeConnection, Purpose};
use crate::error::AgentError;
use crate::way_out;

/// The cluster, ready to be dialled.
pub(crate) struct Cluster {
    options: DialOptions,
    /// Read for each connection: the token may be renewed while we run.
    token_file: Option<PathBuf>,
    /// Its files may be renewed, too.
    tls: Option<LiveClientTls>,
    pub(crate) lost: LostTunnels,
}

impl Cluster {
    /// Reads the files; dials nothing yet.
    pub(crate) fn new(connect: &ConnectConfig) -> Result<Cluster, AgentError> {
        let token = match &connect.token_file {
            Some(path) => Some(read_token(path)?),
            None => (!connect.token.is_empty()).then(|| connect.token.expose().to_owned()),
        };
        let url = connect.parsed_url().map_err(AgentError::Config)?;
        let tls = match url.scheme() {
            "https" => Some(LiveClientTls::load(&connect.tls)?),
            _ => None,
        };
        let proxy = way_out::proxy(connect, &url)?;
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
        };
        Ok(Cluster { options, token_file: connect.token_file.clone(), tls, lost: LostTunnels::default() })
    }

    /// A connection to some node.
    pub(crate) async fn dial(&self, purpose: &Purpose) -> Result<NodeConnection, AgentError> {
        let mut options = self.options.clone();
        if let Some(path) = &self.token_file {
            options.token = Some(read_token(path)?);
        }
        if let Some(tls) = &self.tls {
            options.tls = Some(tls.current().config);
        }
        let is_tunnel = matches!(purpose, Purpose::Tunnel { .. });
        let lost = if is_tunnel { self.lost.write(&mut options.headers) } else { Vec::new() };
        let dialed = dial::dial(&options, purpose).await;
        // A node acts on the report before it refuses a second tunnel.
        if matches!(dialed, Ok(_) | Err(DialError::Refused { status: http::StatusCode::CONFLICT, .. })) {
            self.lost.reported(&lost);
        }
        Ok(dialed?)
    }
}

fn read_token(path: &Path) -> Result<String, AgentError> {
    Ok(std::fs::read_to_string(path).map_err(AgentError::TokenFile)?.trim().to_owned())
}
