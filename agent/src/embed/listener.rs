//! A listener whose connections the embedding program accepts.

use std::io;
use std::sync::Arc;

use piko_service::client::connect::ConnectFor;
use piko_tunnel::io::BoxIo;
use tokio::sync::mpsc;

use super::connection::Connection;
use super::registration::Registration;
use crate::config::Protocol;

/// The maximum number of connections that wait to be accepted. Further clients wait for room, and get `service_timeout`
/// if none becomes free.
const BACKLOG: usize = 128;

/// A listener that accepts the connections of an endpoint, like a `TcpListener`.
/// [`Handle::listen`](crate::Handle::listen) creates one.
///
/// It keeps the agent running. Dropping it unregisters the endpoint; accepted connections stay open.
#[derive(Debug)]
pub struct StreamListener {
    queue: mpsc::Receiver<Connection>,
    registration: Registration,
}

impl StreamListener {
    pub(super) fn new(queue: mpsc::Receiver<Connection>, registration: Registration) -> StreamListener {
        StreamListener { queue, registration }
    }

    /// Returns the next connection, or `None` once the listener is closed or the agent has stopped. Cancel safe.
    pub async fn accept(&mut self) -> Option<Connection> {
        tokio::select! {
            biased;
            connection = self.queue.recv() => return connection,
            () = self.registration.closed() => self.queue.close(),
        }
        // The closed queue still yields the connections that are already in it.
        self.queue.recv().await
    }

    /// Returns the listener's registration. Closing it ends [`accept`](StreamListener::accept).
    pub fn registration(&self) -> &Registration {
        &self.registration
    }
}

impl Drop for StreamListener {
    fn drop(&mut self) {
        self.registration.remove();
    }
}

/// Creates an accept queue, and the function that connects to it.
pub(super) fn queue(protocol: Protocol) -> (ConnectFor, mpsc::Receiver<Connection>) {
    let (sender, receiver) = mpsc::channel(BACKLOG);
    let connect: ConnectFor = Arc::new(move |client| {
        let sender = sender.clone();
        Box::pin(async move {
            let permit = sender.reserve().await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let (near, far) = Connection::pair(protocol, client);
            permit.send(far);
            Ok(Box::new(near) as BoxIo)
        })
    });
    (connect, receiver)
}
