//! Request head parsing: framing, authority, client address and upgrades.

pub(crate) mod client_chain;
pub(crate) mod connection;
pub(crate) mod forwarded;
pub(crate) mod loops;
pub(crate) mod origin;
pub(crate) mod parse;
