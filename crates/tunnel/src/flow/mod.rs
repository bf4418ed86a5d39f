//! Flow control: window sizes, frame sizes and receive buffers.

pub(crate) mod bdp;
pub(crate) mod frame_size;
pub(crate) mod lane_demand;
pub(crate) mod payloads;
pub mod read_size;
pub mod recv_buffer;
pub mod transfer;
pub(crate) mod windows;
