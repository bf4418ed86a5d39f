//! Listeners from sources other than the file. A source translates what it finds into a [`Listing`], and gives that to
//! the [`Reconciler`](crate::Reconciler).

mod claim;
pub mod docker;
mod labels;
pub(crate) mod listing;
pub(crate) mod sources;

pub use claim::Claim;
pub use labels::{Labels, Syntax};
pub use listing::{Discovered, Listing, Outcome, Problem, Source};

pub use crate::config::PathRule;
