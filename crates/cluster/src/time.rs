//! The driver's clock.

use std::time::Duration;

/// Monotonic time since an origin that the driver chooses.
pub type Time = Duration;
