//! The server side of UDP, for public ports and `piko forward udp`.

mod socket;

pub use socket::{FlowAddrs, prepare, receive, try_send};
