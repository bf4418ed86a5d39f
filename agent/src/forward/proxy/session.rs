//! What both protocols of the proxy share: the choice of the endpoint, and the dial.

use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::io::BoxIo;
use piko_wire::{DestinationAddr, EndpointId, EndpointKey};
use tracing::warn;

use crate::dial::cluster::Credentials;
use crate::error::AgentError;
use crate::forward::dialer::Dialer;

/// The time limit for a client to send its request.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How the clients of one proxy reach the cluster.
pub(super) struct Access {
    pub(super) dialer: Arc<Dialer>,
    /// The proxy's endpoint, or `None` if each client names its own.
    pub(super) endpoint: Option<EndpointKey>,
    /// Whether only programs on this machine can connect. Only local clients may use the forwarder's token for an
    /// endpoint of their choice.
    pub(super) is_local: bool,
}

/// The endpoint of a client, and its credentials for it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Session {
    endpoint: EndpointId,
    pub(super) credentials: Credentials,
}

impl Access {
    /// Takes the endpoint and the token from a client's user name and password, unless the proxy has an endpoint. An
    /// empty password or `-` stands for the forwarder's token, since SOCKS5 limits it to 255 bytes.
    pub(super) fn session(&self, login: Option<(&str, &str)>) -> Option<Session> {
        let (EndpointKey { tenant, endpoint }, token) = match (&self.endpoint, login) {
            (Some(endpoint), _) => (endpoint.clone(), None),
            (None, Some((user, "" | "-"))) if self.is_local => (user.parse().ok()?, None),
            (None, Some((user, token)))
                if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) =>
            {
                (user.parse().ok()?, Some(token.to_owned()))
            }
            (None, _) => return None,
        };
        Some(Session { endpoint, credentials: Credentials { tenant, token } })
    }

    pub(super) async fn dial(
        &self,
        session: &Session,
        destination: &DestinationAddr,
    ) -> Result<BoxIo, AgentError> {
        let Session { endpoint, credentials } = session;
        let dialed = self.dialer.dial_as(endpoint, Some(destination.clone()), credentials).await;
        // A client that swaps user name and password would put its token here.
        let endpoint = Some(endpoint.as_str()).filter(|name| !name.starts_with("eyJ"));
        dialed.inspect_err(
            |error| warn!(endpoint, %destination, code = error.code(), %error, "connection refused"),
        )
    }
}
