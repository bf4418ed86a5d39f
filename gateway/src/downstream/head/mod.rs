//! Request head parsing: framing, authority, client address and upgrades.
//!
//! Start with [`parse`], which validates a decoded head of any HTTP version, and checks a WebSocket's [`origin`].
//! [`forwarded`] decides which forwarding headers to trust and adds this node's own, using [`client_chain`] to find the
//! client and [`loops`] to mark the request. [`connection`] holds what the requests of an HTTP/1 connection share.

pub(crate) mod client_chain;
pub(crate) mod connection;
pub(crate) mod forwarded;
pub(crate) mod loops;
pub(crate) mod origin;
pub(crate) mod parse;
