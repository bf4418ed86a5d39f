//! CPU time of calls: budgets, and the threads that long calls move to.
//!
//! Start with `clock`, which decides at each tick whether a call continues, yields or times out. A call that yields
//! moves to the slow `threads`. `tick_rate` decides how often the engine ticks.

pub(crate) mod clock;
pub(crate) mod threads;
pub(crate) mod tick_rate;
