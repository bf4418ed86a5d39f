//! Parsing of input files within fixed limits.

pub(crate) mod limits;
pub(crate) mod yaml;
