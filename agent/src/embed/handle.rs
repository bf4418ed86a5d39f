//! The handle to a running agent.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use piko_units::Invalid;
use tracing::warn;

use super::events::Events;
use super::listener::{self, StreamListener};
use super::options::ListenOptions;
use super::registration::Registration;
use super::running::{Running, State};
use crate::agent::Event;
use crate::config::{Protocol, ResolvedListener, ServiceAddr};
use crate::error::AgentError;
use crate::local::body::Body;
use crate::local::client_pools::ClientPools;
use crate::local::handler::{BoxError, Handler};
use crate::service::Target;

/// A running agent, from [`Builder::start`](crate::Builder::start) or [`Builder::connect`](crate::Builder::connect). It
/// is cheap to clone.
///
/// The agent shuts down gracefully when the last `Handle`, [`Registration`] and [`StreamListener`] are dropped.
///
/// # Adding listeners
/// [`forward`](Handle::forward), [`listen`](Handle::listen) and [`serve`](Handle::serve) return once a node has
/// confirmed the listener. They fail, and leave nothing registered, if the options are invalid, the agent already
/// listens on the endpoint, the node refuses it, no node responds within the connect timeout, or the agent has stopped.
#[derive(Clone)]
pub struct Handle(Arc<Running>);

impl Handle {
    pub(super) fn new(running: Running) -> Handle {
        Handle(Arc::new(running))
    }

    /// Waits until the agent has a tunnel. After the first connection, the agent reconnects indefinitely.
    ///
    /// # Errors
    /// Fails if the first connection was refused or timed out, or the agent was shut down.
    pub async fn connected(&self) -> Result<(), AgentError> {
        let mut state = self.0.state.clone();
        let is_connected =
            |state: &State| matches!(state, State::Running { current: Some(Event::Connected { .. }), .. });
        tokio::select! {
            biased;
            error = self.0.stopping() => Err(error),
            true = async { state.wait_for(is_connected).await.is_ok() } => Ok(()),
        }
    }

    /// Proxies an endpoint to a service at `addr`: `8000`, `host:8000`, `unix:/run/app.sock` or, for HTTP, a URL.
    /// `addr` must be empty for a [`ListenerConfig`](crate::config::ListenerConfig) with `destinations`.
    ///
    /// # Errors
    /// See [Adding listeners](Handle#adding-listeners).
    pub async fn forward(
        &self,
        options: impl Into<ListenOptions>,
        addr: &str,
    ) -> Result<Registration, AgentError> {
        let listener = options.into().resolve(addr, &self.0.config).map_err(AgentError::Config)?;
        self.register(&listener, None).await
    }

    /// Listens on an endpoint, and returns its connections as byte streams.
    ///
    /// # Errors
    /// See [Adding listeners](Handle#adding-listeners).
    pub async fn listen(&self, options: impl Into<ListenOptions>) -> Result<StreamListener, AgentError> {
        let listener = options.into().resolve_in_process(&self.0.config).map_err(AgentError::Config)?;
        let (target, queue) = match listener.service {
            ServiceAddr::Tcp(_) => {
                let (connect, queue) = listener::queue(Protocol::Tcp);
                (Target::TcpStreams(connect), queue)
            }
            ServiceAddr::Http(_) => {
                let (connect, queue) = listener::queue(Protocol::Http);
                let config = listener.http_client.clone();
                let trusted = self.0.trusted.clone();
                let pools = ClientPools::new(connect, config, self.0.factory.threads, trusted);
                (Target::HttpStreams(Arc::new(pools)), queue)
            }
        };
        let registration = self.register(&listener, Some(target)).await?;
        Ok(StreamListener::new(queue, registration))
    }

    /// Passes an endpoint's requests to a tower service, such as an axum `Router` or tonic's `Routes`.
    ///
    /// A request has a path as its URI, a `Host` header, and a [`ClientAddr`](crate::ClientAddr) extension. Bodies
    /// stream in both directions, with trailers, and upgrades work through `hyper::upgrade::on`. The service's future
    /// is dropped if the client disconnects or the listener's timeout expires. If the service fails or panics, the
    /// client gets 502 `service_closed`.
    ///
    /// # Errors
    /// See [Adding listeners](Handle#adding-listeners). A TCP listener is invalid here.
    pub async fn serve<S, B>(
        &self,
        options: impl Into<ListenOptions>,
        service: S,
    ) -> Result<Registration, AgentError>
    where
        S: tower_service::Service<Request<Body>, Response = Response<B>> + Clone + Send + Sync + 'static,
        S::Future: Send,
        S::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let listener = options.into().resolve_in_process(&self.0.config).map_err(AgentError::Config)?;
        if matches!(listener.service, ServiceAddr::Tcp(_)) {
            let message = "must be http for `serve`; accept TCP connections with `listen`";
            return Err(AgentError::Config(Invalid::new("listener.protocol", message)));
        }
        let handler = Handler::new(service, self.0.trusted.clone());
        self.register(&listener, Some(Target::Handler(handler))).await
    }

    /// Builds a listener's service and waits for a node to confirm it. `target`, if given, replaces its address.
    async fn register(
        &self,
        listener: &ResolvedListener,
        target: Option<Target>,
    ) -> Result<Registration, AgentError> {
        Registration::open(&self.0, self.0.factory.one(listener, target)?).await
    }

    /// Unregisters an endpoint's listener, including one from the configuration. Requests in flight finish. Returns
    /// false if the endpoint has no listener.
    pub async fn remove(&self, endpoint: &str) -> bool {
        let Some(entry) = self.0.registry.get(endpoint) else { return false };
        self.0.registry.remove(entry.id)
    }

    /// Replaces the token, token file or token provider. Open tunnels switch to the token without reconnecting, before
    /// they register further listeners. A token that is invalid or that a node refuses is logged as a warning.
    pub fn set_token(&self, token: impl Into<String>) {
        if let Err(message) = self.0.cluster.tokens.set(&token.into()) {
            warn!("ignoring the new token: it {message}");
        }
    }

    /// Subscribes to the agent's events.
    pub fn events(&self) -> Events {
        Events::new(&self.0.state.borrow())
    }

    /// Unregisters all listeners, waits up to the grace period for requests and connections to finish, and closes the
    /// tunnels. Calling it again is harmless. Once polled, the shutdown continues even if this future is dropped.
    pub async fn shutdown(&self) {
        self.0.shutdown.cancel();
        // `closed` reports the error.
        let _ = self.0.ended().await;
    }

    /// Waits until the agent has stopped.
    ///
    /// # Errors
    /// Fails if the agent stopped because its first connection failed.
    pub async fn closed(&self) -> Result<(), AgentError> {
        self.0.ended().await
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("url", &self.0.config.connect.shown_url()).finish_non_exhaustive()
    }
}
