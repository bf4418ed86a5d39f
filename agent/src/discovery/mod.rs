//! Listeners from sources other than the file. A source translates what it finds into a [`Listing`], and gives that to
//! the [`Reconciler`](crate::Reconciler).

mod closed;
pub mod docker;
#[doc(hidden)]
pub mod foreign;
mod labels;
pub(crate) mod listing;
mod names;
pub(crate) mod sources;

pub use closed::Closed;
pub use labels::{Labels, Syntax};
pub use listing::{Addressing, Discovered, Listing, Outcome, Problem, Severity, Source};
pub use sources::dry_run;

pub use crate::config::claim::Claim;
pub use crate::config::{HostRule, PathRule, PathType};
