//! Durations in Go's syntax.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::spec::InvalidValue;

/// A duration in Go's syntax: `500ms`, `30s`, `1m30s`, `1.5h`. Also accepts 24-hour days (`7d`). Only `0` needs no
/// unit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct HumanDuration(Duration);

impl HumanDuration {
    /// A duration of `n` seconds.
    pub const fn secs(n: u64) -> Self {
        HumanDuration(Duration::from_secs(n))
    }

    /// A duration of `n` milliseconds.
    pub const fn millis(n: u64) -> Self {
        HumanDuration(Duration::from_millis(n))
    }

    /// A duration of at most 30 years, so that it can be added to the current time. Programs pass their largest value for
    /// no limit.
    pub fn saturating(duration: Duration) -> Self {
        HumanDuration(duration.min(Duration::from_secs(30 * 365 * 86_400)))
    }

    /// The value, which may be zero.
    pub const fn get(self) -> Duration {
        self.0
    }

    /// The value as a limit: `None` if it is zero, which means "disabled".
    pub fn limit(self) -> Option<Duration> {
        (!self.0.is_zero()).then_some(self.0)
    }
}

impl From<HumanDuration> for Duration {
    fn from(value: HumanDuration) -> Duration {
        value.0
    }
}

impl FromStr for HumanDuration {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let invalid = || InvalidValue::new(text, "duration", "500ms, 30s, 1m30s or 2h");
        if text == "0" {
            return Ok(HumanDuration::default());
        }
        let mut rest = text;
        let mut seconds = 0.0;
        while !rest.is_empty() {
            let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(invalid)?;
            let (number, after) = rest.split_at(digits);
            let unit_end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
            let (unit, after) = after.split_at(unit_end);
            let scale = match unit {
                "ns" => 1e-9,
                "us" | "µs" | "μs" => 1e-6,
                "ms" => 1e-3,
                "s" => 1.0,
                "m" => 60.0,
                "h" => 3600.0,
                "d" => 86_400.0,
                _ => return Err(invalid()),
            };
            seconds += number.parse::<f64>().map_err(|_| invalid())? * scale;
            rest = after;
        }
        if text.is_empty() {
            return Err(invalid());
        }
        Duration::try_from_secs_f64(seconds).map(HumanDuration).map_err(|_| invalid())
    }
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secs = self.0.as_secs();
        let nanos = self.0.subsec_nanos();
        match (secs, nanos) {
            (0, 0) => f.write_str("0s"),
            (0, n) if n % 1_000_000 == 0 => write!(f, "{}ms", n / 1_000_000),
            (0, n) if n % 1_000 == 0 => write!(f, "{}us", n / 1_000),
            (0, n) => write!(f, "{n}ns"),
            (s, 0) => {
                let h = s / 3600;
                let m = s / 60 % 60;
                let s = s % 60;
                if h > 0 {
                    write!(f, "{h}h")?;
                }
                if m > 0 {
                    write!(f, "{m}m")?;
                }
                if s > 0 { write!(f, "{s}s") } else { Ok(()) }
            }
            _ => write!(f, "{}s", self.0.as_secs_f64()),
        }
    }
}

impl fmt::Debug for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_and_format_as_in_go() {
        for (text, millis) in [
            ("500ms", 500),
            ("30s", 30_000),
            ("1m0s", 60_000),
            ("1h2m3s", 3_723_000),
            ("1.5h", 5_400_000),
            ("1d", 86_400_000),
            ("0", 0),
        ] {
            assert_eq!(text.parse::<HumanDuration>().unwrap().get(), Duration::from_millis(millis), "{text}");
        }
        for invalid in ["", "30", "1w", "s", "-1s", "1..2s"] {
            assert!(invalid.parse::<HumanDuration>().unwrap_err().to_string().contains("30s"), "{invalid}");
        }
        assert_eq!(HumanDuration::secs(90).to_string(), "1m30s");
        assert_eq!(HumanDuration::millis(100).to_string(), "100ms");
    }
}
