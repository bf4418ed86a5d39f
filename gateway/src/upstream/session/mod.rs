//! The tasks that run a tunnel's connections after their 101.
//!
//! `primary.rs` runs the tunnel's own connection, which has the control stream, and `lanes.rs` runs each further one.
//! `suspension.rs` decides how long they outlast an outage.

mod lanes;
pub(super) mod primary;
mod suspension;

pub(crate) use lanes::{Lane, LaneRejection};
