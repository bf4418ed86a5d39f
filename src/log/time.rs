//! Log timestamps.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use tracing_subscriber::fmt::format::Writer;

/// The current UTC time in RFC 3339 format, with microseconds. tracing-subscriber's timer has the same output, but
/// takes a third of the time spent on a line.
pub(super) fn now() -> impl fmt::Display {
    // humantime panics on times before 1970.
    humantime::format_rfc3339_micros(SystemTime::now().max(UNIX_EPOCH))
}

/// [`now`] as a tracing-subscriber timer.
pub(super) const TIMER: fn(&mut Writer<'_>) -> fmt::Result = |to| write!(to, "{}", now());
