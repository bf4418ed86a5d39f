//! Parsing of input files within fixed limits.

pub mod limits;
pub(crate) mod outline;
pub(crate) mod placement;
pub(crate) mod yaml;
