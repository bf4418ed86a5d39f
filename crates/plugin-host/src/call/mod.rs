//! The state of one call into an instance.
//!
//! Start with `store`, whose `State` is all that a host function can reach. It holds the call's input and edits
//! (`subject`), its permits and counts of waits (`wait`), and the handles and output (`wasi_state`) that the functions
//! in `wasi` use. `failure` classifies a call that did not succeed.

pub(crate) mod failure;
pub(crate) mod store;
pub(crate) mod subject;
pub(crate) mod wait;
pub(crate) mod wasi;
mod wasi_state;
