//! The time of a log line.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use tracing_subscriber::fmt::format::Writer;

/// The time in UTC, to the microsecond (RFC 3339). tracing-subscriber writes the same, but takes a third of a line's work
/// for it.
pub(super) fn now() -> impl fmt::Display {
    // humantime panics for a clock that is set before 1970.
    humantime::format_rfc3339_micros(SystemTime::now().max(UNIX_EPOCH))
}

/// The same, as tracing-subscriber asks for it.
pub(super) const TIMER: fn(&mut Writer<'_>) -> fmt::Result = |to| write!(to, "{}", now());
