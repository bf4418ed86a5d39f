//! Connections to endpoints through the proxy port.

use std::time::Duration;

use piko_tunnel::io::BoxIo;
use piko_wire::{DestinationAddr, EndpointId, EndpointKey};

use crate::config::{ConnectConfig, parse_destination};
use crate::dial::Purpose;
use crate::dial::cluster::{Cluster, Credentials};
use crate::error::{AgentError, DialError};

/// A client that opens TCP connections to endpoints, through the proxy port of the cluster.
pub struct Dialer {
    pub(super) cluster: Cluster,
    timeout: Duration,
}

impl Dialer {
    /// Creates a dialer without connecting. `connect.url` is the proxy port, usually behind a load balancer. If both
    /// are set, `token_file` wins over `token`.
    ///
    /// # Errors
    /// Fails if the configuration cannot work, or a file that it names cannot be read.
    pub fn new(connect: &ConnectConfig) -> Result<Dialer, AgentError> {
        connect.check_usable().map_err(AgentError::Config)?;
        Ok(Dialer { cluster: Cluster::new(connect)?, timeout: connect.timeout.into() })
    }

    /// Makes `connect.transport: auto` prefer WebSocket, whose pings keep idle connections open through load balancers.
    /// Such a connection buffers writes until they are flushed, and sends pings only while a read is pending.
    #[must_use]
    pub fn keep_alive(mut self) -> Dialer {
        self.cluster.prefer_websocket();
        self
    }

    /// Opens a connection to an endpoint. Shutting down its write side half-closes it. Dropping it without a shutdown
    /// aborts the service's connection too.
    ///
    /// # Errors
    /// Fails if the cluster or the endpoint is unreachable, or access is denied.
    pub async fn dial(&self, endpoint: &EndpointId) -> Result<BoxIo, AgentError> {
        self.dial_as(endpoint, None, &Credentials::default()).await
    }

    /// Opens a connection like [`Dialer::dial`], but to `HOST:PORT` behind a listener with `destinations`. The agent
    /// resolves the host.
    ///
    /// # Errors
    /// Fails in the same cases as [`Dialer::dial`], and if the destination is invalid. A destination that the listener
    /// does not allow fails with the code `destination_not_allowed`.
    pub async fn dial_to(&self, endpoint: &EndpointId, destination: &str) -> Result<BoxIo, AgentError> {
        let destination = parse_destination("destination", destination).map_err(AgentError::Config)?;
        self.dial_as(endpoint, Some(destination), &Credentials::default()).await
    }

    pub(super) async fn dial_as(
        &self,
        endpoint: &EndpointId,
        destination: Option<DestinationAddr>,
        client: &Credentials,
    ) -> Result<BoxIo, AgentError> {
        self.open(Purpose::Tcp(endpoint.clone(), destination), endpoint, client).await
    }

    /// Opens a stream for the framed datagrams of one UDP flow.
    pub(super) async fn dial_udp(&self, key: &EndpointKey) -> Result<BoxIo, AgentError> {
        let credentials = Credentials { tenant: key.tenant.clone(), token: None };
        self.open(Purpose::Udp(key.endpoint.clone()), &key.endpoint, &credentials).await
    }

    async fn open(
        &self,
        purpose: Purpose,
        endpoint: &EndpointId,
        client: &Credentials,
    ) -> Result<BoxIo, AgentError> {
        match tokio::time::timeout(self.timeout, self.cluster.dial_as(&purpose, client)).await {
            Ok(dialed) => Ok(dialed?.io),
            Err(_) => Err(DialError::Late(endpoint.to_string(), self.timeout).into()),
        }
    }
}
