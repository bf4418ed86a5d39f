//! Rate and bandwidth limits.

pub(crate) mod bandwidth;
pub(crate) mod pacer;
pub(crate) mod rate;
