//! The wall clock, as time since the Unix epoch.

use std::time::{Duration, UNIX_EPOCH};

/// Returns the time since the Unix epoch, or zero if the clock is set to an earlier date.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns [`unix_time`] in whole milliseconds, which is how nodes store and exchange timestamps.
pub fn unix_millis() -> u64 {
    u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX)
}
