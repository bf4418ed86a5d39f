//! The server side of UDP, for public ports and `piko forward udp`.

mod activity;
mod flows;
mod socket;

pub use activity::Activity;
pub use flows::{FlowId, FlowTable};
pub use socket::{FlowAddrs, bind, receive, try_send};
