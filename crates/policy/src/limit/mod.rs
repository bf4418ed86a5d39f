//! The counters behind rate and bandwidth limits. `steps/rate_limit.rs` and `steps/bandwidth.rs` apply them to
//! requests.

pub(crate) mod bandwidth;
pub(crate) mod rate;
