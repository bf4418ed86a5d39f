//! State of one call into an instance.

pub(crate) mod failure;
pub(crate) mod store;
pub(crate) mod subject;
pub(crate) mod wait;
pub(crate) mod wasi;
mod wasi_state;
