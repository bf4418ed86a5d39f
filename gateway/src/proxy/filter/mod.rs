//! The plugins' hooks in [`wasm`], and the node's own edits of requests and responses, with one file for each setting.
//! The filters are independent of each other. [`super::lifecycle`] has their order.

pub(super) mod affinity;
pub(super) mod compress;
pub(super) mod request_id;
pub(super) mod server_timing;
pub(super) mod wasm;
