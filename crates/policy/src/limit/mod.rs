//! Rate and bandwidth limits.

pub(crate) mod bandwidth;
pub(crate) mod rate;
