//! Parsing of input files within fixed limits.

pub mod limits;
pub(crate) mod lost_values;
pub(crate) mod written_keys;
pub(crate) mod yaml;
