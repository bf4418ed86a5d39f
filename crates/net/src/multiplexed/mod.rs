//! The TCP connections of tunnels and peer links, which many streams share. Socket options are best effort, and most
//! exist only on Linux.
//!
//! `options` sets congestion control and retransmission, and `send_queue` keeps the kernel's send queue short.

mod options;
mod send_queue;

pub use options::{congestion_control, outlast, set_congestion_control};
pub use send_queue::ShortQueue;
