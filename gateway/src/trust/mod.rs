//! How nodes know each other: the secret of their cluster, the handshake that proves it, and the door that both sides
//! of a connection between nodes go through.

mod ephemeral;
mod handshake;
mod link;
pub(crate) mod secret;

pub(crate) use handshake::HandshakeError;
pub(crate) use handshake::Purpose;
pub(crate) use link::LinkAuth;
pub(crate) use secret::ClusterKey;
