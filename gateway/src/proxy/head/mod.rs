//! Request head parsing: framing, authority, client address and upgrades.

pub(crate) mod forwarded;
pub(crate) mod host;
pub(crate) mod ntlm;
mod origin;
pub(crate) mod parse;
