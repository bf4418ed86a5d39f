//! The plugins' hooks, and the node's own edits of request and response heads. [`super::lifecycle`] has their order.

pub(super) mod affinity;
pub(super) mod compress;
pub(super) mod request_id;
pub(super) mod server_timing;
pub(super) mod wasm;
