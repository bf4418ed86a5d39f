//! The server side of UDP, for public ports and `piko forward udp`.
//!
//! `socket` receives and sends datagrams. `flows` groups them by their addresses and limits the flows, and `activity`
//! tells when a flow is idle.

mod activity;
mod flows;
mod socket;

pub use activity::Activity;
pub use flows::{FlowId, FlowTable};
pub use socket::{FlowAddrs, bind, receive, try_send};
