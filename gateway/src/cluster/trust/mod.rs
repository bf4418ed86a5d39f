//! Authentication between nodes: the cluster secret, the handshake that proves it, and its use on connections.
//! Without a secret, the local user takes its place.

mod ephemeral;
mod handshake;
mod link;
mod local_user;
mod secret;
mod socket_owner;

pub(crate) use handshake::HandshakeError;
pub(crate) use handshake::Purpose;
pub(crate) use link::LinkAuth;
pub(crate) use local_user::{LocalUser, Stranger};
pub(crate) use secret::ClusterKey;
