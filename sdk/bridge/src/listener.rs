//! The host's handle to a listener. None of its methods block.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use serde_json::json;
use tokio::sync::watch;

use crate::events::Event;
use crate::options::{Dialect, Options};
use crate::queue::{Receiver, queue};
use crate::relay::Connection;
use crate::task::{Shared, Stage, Task};

/// Events that may wait for the host. Beyond that, the agent's own bounded stream of events applies.
const MAX_EVENTS: usize = 64;

/// Connections that may wait for the host. Each holds two file descriptors; the rest wait in the agent.
const MAX_CONNECTIONS: usize = 16;

/// An agent with one endpoint. Dropping it closes it gracefully.
pub struct Listener {
    events: Receiver<Event>,
    connections: Receiver<Connection>,
    stage: watch::Sender<Stage>,
    token: watch::Sender<String>,
    shared: Arc<Shared>,
}

/// Blocking sockets that become readable when there is something to poll, and reach EOF when nothing more will come.
/// Their bytes have no meaning.
pub struct Wakeups {
    /// For [`Listener::next_event`].
    pub events: OwnedFd,
    /// For [`Listener::next_connection`].
    pub connections: OwnedFd,
}

impl Listener {
    /// Starts to connect. `call` is a JSON object with `endpoint`, `addr`, `has_token_provider`, `options` and `env`.
    /// Invalid options are reported like any other failure, in the `closed` event.
    pub fn start(call: &str, dialect: Dialect) -> io::Result<(Listener, Wakeups)> {
        let (event_sender, events, event_wakeup) = queue(MAX_EVENTS)?;
        let (connection_sender, connections, connection_wakeup) = queue(MAX_CONNECTIONS)?;
        let (stage, stages) = watch::channel(Stage::Open);
        let (token, tokens) = watch::channel(String::new());
        let shared = Arc::new(Shared::default());
        let task = Task { events: Arc::new(event_sender), stages, tokens, shared: shared.clone() };
        task.spawn(Options::parse(call, dialect), connection_sender)?;
        let listener = Listener { events, connections, stage, token, shared };
        Ok((listener, Wakeups { events: event_wakeup, connections: connection_wakeup }))
    }

    /// The next event as JSON, if one is waiting.
    pub fn next_event(&self) -> Option<String> {
        self.events.try_recv().map(|event| json!(event).to_string())
    }

    /// The next connection, if one is waiting.
    pub fn next_connection(&self) -> Option<Connection> {
        self.connections.try_recv()
    }

    /// The current `url`, `address` and `hosts`, as JSON.
    pub fn public(&self) -> String {
        let registration = self.shared.registration.get();
        let url = registration.and_then(|registration| registration.url());
        let public = registration.map(|registration| registration.public()).unwrap_or_default();
        json!({ "url": url, "address": public.address, "hosts": public.hosts }).to_string()
    }

    /// Replaces the token, token file or provider, and renews the open tunnels.
    pub fn set_token(&self, token: String) {
        self.token.send_replace(token);
    }

    /// Responds to a `token` event, with a token or the reason why there is none.
    pub fn respond_with_token(&self, id: u32, token: Result<String, String>) {
        self.shared.token_requests.respond(id, token);
    }

    /// Closes the connections that are waiting, and all that arrive later.
    pub fn stop_accepting(&self) {
        self.connections.close();
    }

    /// Unregisters the endpoint, and closes the tunnels after the requests in flight. A `closed` event follows.
    pub fn close(&self) {
        self.advance(Stage::Closed);
    }

    /// Closes the tunnels at once, which resets all connections. A `closed` event follows.
    pub fn abort(&self) {
        self.advance(Stage::Aborted);
    }

    fn advance(&self, next: Stage) {
        self.stage.send_modify(|stage| *stage = next.max(*stage));
    }
}
