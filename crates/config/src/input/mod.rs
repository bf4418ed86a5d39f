//! Parsing of input files within fixed limits.

pub mod limits;
pub(crate) mod lost_values;
mod outline;
pub(crate) mod placement;
pub(crate) mod yaml;
