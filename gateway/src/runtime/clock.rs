//! The wall clock.

use std::time::UNIX_EPOCH;

pub(crate) fn unix_millis() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
