//! Times in the output of commands.

use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999, the last time that RFC 3339 can express.
const MAX_TIMESTAMP: u64 = 253_402_300_799;

/// Formats seconds since 1970 as RFC 3339.
pub(crate) fn timestamp(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(MAX_TIMESTAMP)))
        .to_string()
}
