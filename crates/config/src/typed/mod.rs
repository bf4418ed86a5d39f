//! Conversion of a value tree to a configuration type.

pub(crate) mod credentials;
pub(crate) mod deserialize;
pub(crate) mod paths;
pub(crate) mod scalars;
