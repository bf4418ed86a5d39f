//! The fuzz targets for network input, for `make fuzz` (tests/fuzz).

pub use crate::cluster::fuzz::{gossip_packet, gossip_stream};
pub use crate::ingress::fuzz::client_hello;
pub use crate::proxy::fuzz::{client_body, client_head, websocket_frames};
