//! Tunnels, and the TCP and UDP traffic in them.

mod abandoned;
mod early_data;
mod go_access;
pub(crate) mod go_tunnels;
mod header_compression;
mod lanes;
pub(crate) mod lines;
pub(crate) mod protocol;
pub(crate) mod public_ports;
mod resume;
mod stream_close;
pub(crate) mod tcp;
mod tunnel_replacement;
pub(crate) mod udp;
