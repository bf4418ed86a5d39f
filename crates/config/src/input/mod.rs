//! Parsing of input files within fixed limits.

pub mod limits;
pub(crate) mod yaml;
