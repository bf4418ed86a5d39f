//! Listeners from sources other than the file. A source translates what it finds into a [`Listing`], and gives that to
//! the [`Reconciler`](crate::Reconciler).
//!
//! Start with [`docker`]. It shares the parsing of [`Labels`], and the recognition of other proxies' guards
//! (`foreign/`), with the Kubernetes source in `crates/kubernetes`.

pub mod docker;
#[doc(hidden)]
pub mod foreign;
mod labels;

pub use crate::reconcile::closed::Closed;
pub use crate::reconcile::listing::{Addressing, Discovered, Listing, Outcome, Problem, Severity, Source};
pub use crate::reconcile::sources::dry_run;
pub use labels::{Labels, Syntax};

pub use crate::config::claim::Claim;
pub use crate::config::{HostRule, PathRule, PathType};
