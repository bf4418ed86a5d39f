//! CPU time of calls: budgets, and the threads that long calls move to.

pub(crate) mod clock;
pub(crate) mod threads;
pub(crate) mod tick_rate;
