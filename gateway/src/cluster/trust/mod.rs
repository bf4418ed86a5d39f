//! Authentication between nodes: the cluster secret, the handshake that proves it, and its use on connections.

mod ephemeral;
mod handshake;
mod link;
mod secret;

pub(crate) use handshake::HandshakeError;
pub(crate) use handshake::Purpose;
pub(crate) use link::LinkAuth;
pub(crate) use secret::ClusterKey;
