//! The advice for an agent whose token does not permit one of its endpoints.

use piko_agent::config::{AgentConfig, ConnectConfig};
use piko_agent::{AgentError, checkup};
use piko_auth::sign;

use crate::commands::support::exit::NotPermitted;
use crate::commands::support::process;
use crate::commands::support::saved_connection::SavedConnection;
use crate::commands::support::token_grants::TokenGrants;

const TOKEN_FILE: &str = "new.token";

/// What an agent's token has to grant.
pub(super) struct Needs {
    connect: ConnectConfig,
    /// The endpoint, the hosts and the public port of each listener.
    listeners: Vec<(String, Vec<String>, String)>,
}

impl Needs {
    pub(super) fn of(config: &AgentConfig) -> Needs {
        let mut listeners = Vec::new();
        for listener in &config.listeners {
            listeners.push((
                listener.endpoint_id.clone(),
                listener.hosts.clone(),
                listener.remote_port.clone(),
            ));
        }
        for (endpoint, _) in config.endpoints.iter().filter_map(|text| text.split_once('/')) {
            listeners.push((endpoint.to_owned(), Vec::new(), String::new()));
        }
        Needs { connect: config.connect.clone(), listeners }
    }

    /// Adds the next step to the node's refusal of an endpoint. Other errors are returned as they are.
    pub(super) fn add_hint(&self, error: anyhow::Error, saved: &SavedConnection) -> anyhow::Error {
        if error.downcast_ref::<AgentError>().is_none_or(|e| e.code() != "endpoint_not_permitted") {
            return error;
        }
        let mut message = process::error_chain(&error);
        message += ": name an endpoint that the token permits; see `piko token show`";
        if let Some(grants) = self.wider_grants() {
            let command = grants.command(TOKEN_FILE);
            message +=
                &format!(". Or, where you keep the signing key, create a token with `{command}`, and ");
            message += &match saved {
                SavedConnection::Used(_) => {
                    format!("run `piko config save --connect.token-file {TOKEN_FILE}` here")
                }
                _ => "use it in place of this one".to_owned(),
            };
        }
        NotPermitted(message).into()
    }

    /// The grants of the present token, which its other agents may rely on, and those of the listeners.
    fn wider_grants(&self) -> Option<TokenGrants> {
        // A tenant has a signing key of its own, whose file is unknown here.
        if !self.connect.tenant_id.is_empty() {
            return None;
        }
        let token = process::block_on_current_thread(checkup::token(&self.connect)).ok()??;
        let mut grants = TokenGrants::of_claims(&sign::read(&token).ok()?.claims)?;
        for (endpoint, hosts, remote_port) in &self.listeners {
            grants.add_listener(endpoint, hosts, remote_port);
        }
        Some(grants)
    }
}
