//! Flow control: window sizes, frame sizes and receive buffers.
//!
//! Start with `windows.rs`, whose `Windows` is the state that a connection shares with all of its streams.
//!
//! - On the receiving side, `bdp.rs` sizes the stream windows, and `recv_buffer.rs` merges small frames.
//! - On the sending side, `read_size.rs` and `frame_size.rs` size the reads and the frames, and `payloads.rs` spares
//!   the replay buffer a copy of large ones.
//! - `transfer.rs` tracks the streams that carry much data, and `lane_demand.rs` decides whether they need another bulk
//!   lane.
//!
//! Back-pressure itself is in `stream/receive.rs`, which releases window only as its reader asks for more, and in
//! `stream/send.rs`, which waits for that window.

pub(crate) mod bdp;
pub(crate) mod frame_size;
pub(crate) mod lane_demand;
pub(crate) mod payloads;
pub mod read_size;
pub mod recv_buffer;
pub mod transfer;
pub(crate) mod windows;
