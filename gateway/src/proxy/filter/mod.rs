//! Request and response filters.

pub(crate) mod affinity;
pub(crate) mod request_id;
pub(crate) mod server_timing;
pub(crate) mod wasm;
