//! The merging of the file's listeners with discovered ones, and their application to a running agent.
//!
//! Start with [`Reconciler`] in `reconciler.rs`. A source, such as Docker, hands it a listing (`listing.rs`), which
//! includes the objects that cannot be served (`closed.rs`). `sources.rs` keeps the latest listing of each source and
//! merges them, and `names.rs` decides who owns an endpoint, host or port that several objects claim.

pub(crate) mod closed;
pub(crate) mod listing;
mod names;
mod reconciler;
pub(crate) mod sources;

pub use reconciler::{ListenerChanges, Reconciler};
