//! The native module of the Node.js package: [`piko_bridge`] as JavaScript classes. `lib/native.js` has their types.
#![cfg(unix)]

use std::os::fd::IntoRawFd as _;

use napi_derive::napi;
use piko_bridge::Dialect;

/// See [`piko_bridge::Listener`].
#[napi]
pub struct Listener {
    inner: piko_bridge::Listener,
    /// The wakeup socket for events. The caller owns it.
    #[napi(readonly)]
    pub events_fd: i32,
    /// The wakeup socket for connections. The caller owns it.
    #[napi(readonly)]
    pub connections_fd: i32,
}

#[napi]
#[allow(missing_docs, reason = "each method has the name and meaning of the one it calls")]
impl Listener {
    #[napi(constructor)]
    pub fn new(call: String) -> napi::Result<Self> {
        let (inner, wakeups) = piko_bridge::Listener::start(&call, Dialect::JavaScript)?;
        let events_fd = wakeups.events.into_raw_fd();
        let connections_fd = wakeups.connections.into_raw_fd();
        Ok(Listener { inner, events_fd, connections_fd })
    }

    #[napi]
    pub fn next_event(&self) -> Option<String> {
        self.inner.next_event()
    }

    #[napi]
    pub fn next_connection(&self) -> Option<Connection> {
        self.inner.next_connection().map(|inner| Connection { inner })
    }

    #[napi]
    pub fn public(&self) -> String {
        self.inner.public()
    }

    #[napi]
    pub fn set_token(&self, token: String) {
        self.inner.set_token(token);
    }

    #[napi]
    pub fn resolve_token(&self, id: u32, token: String) {
        self.inner.respond_with_token(id, Ok(token));
    }

    #[napi]
    pub fn reject_token(&self, id: u32, reason: String) {
        self.inner.respond_with_token(id, Err(reason));
    }

    #[napi]
    pub fn close(&self) {
        self.inner.close();
    }

    #[napi]
    pub fn abort(&self) {
        self.inner.abort();
    }
}

/// See [`piko_bridge::Connection`].
#[napi]
pub struct Connection {
    inner: piko_bridge::Connection,
}

#[napi]
#[allow(missing_docs, reason = "each method has the name and meaning of the one it calls")]
impl Connection {
    #[napi]
    pub fn take_socket(&mut self) -> napi::Result<i32> {
        let socket = self.inner.take_socket().ok_or_else(|| napi::Error::from_reason("already taken"))?;
        Ok(socket.into_raw_fd())
    }

    #[napi]
    pub fn client_ip(&self) -> Option<String> {
        self.inner.client().map(|client| client.ip().to_string())
    }

    #[napi]
    pub fn client_port(&self) -> Option<u16> {
        self.inner.client().map(|client| client.port())
    }

    #[napi]
    pub fn was_reset(&self) -> bool {
        self.inner.was_reset()
    }

    #[napi]
    pub fn release(&self) {
        self.inner.release();
    }
}
