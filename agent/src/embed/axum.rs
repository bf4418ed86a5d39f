//! Support for `axum::serve` on a [`StreamListener`].

use std::net::{Ipv4Addr, SocketAddr};
use std::{future, io};

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};

use super::connection::Connection;
use super::listener::StreamListener;
use crate::local::client_addr::ClientAddr;

/// axum's listeners cannot end, so `accept` never returns once the listener is closed. Pass
/// [`Handle::closed`](crate::Handle::closed) to `with_graceful_shutdown` to stop the server with the agent.
impl Listener for StreamListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let Some(connection) = StreamListener::accept(self).await else { return future::pending().await };
        let client = ClientAddr::or_unspecified(connection.peer_addr());
        (connection, client.0)
    }

    /// Returns `0.0.0.0:0`, since there is no local port.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::UNSPECIFIED, 0).into())
    }
}

impl Connected<IncomingStream<'_, StreamListener>> for ClientAddr {
    fn connect_info(stream: IncomingStream<'_, StreamListener>) -> ClientAddr {
        ClientAddr(*stream.remote_addr())
    }
}
