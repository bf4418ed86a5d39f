//! A reader's position in the event logs of all nodes.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use piko_units::unix_millis;

/// Maximum logs in a cursor, which keeps it within a request head. Each node restart adds one.
const MAX_LOGS: usize = 512;

/// Written as `SINCE.LOG-POSITION.LOG-POSITION…`, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Where reading starts in a log that is not listed, in Unix milliseconds.
    pub(super) since: u64,
    /// Log IDs and their next positions, least recently advanced first.
    positions: VecDeque<(u32, u64)>,
}

/// Text that is not a cursor.
#[derive(Debug, thiserror::Error)]
#[error("invalid cursor; use the last ID of an event stream, or the cursor of /status/events")]
pub(crate) struct InvalidCursor;

impl Cursor {
    /// The position after all past events.
    pub(crate) fn now() -> Cursor {
        Cursor { since: unix_millis(), positions: VecDeque::new() }
    }

    pub(super) fn position(&self, log: u32) -> Option<u64> {
        self.positions.iter().find(|(id, _)| *id == log).map(|(_, position)| *position)
    }

    pub(crate) fn advance(&mut self, log: u32, position: u64) {
        if self.position(log) == Some(position) {
            return;
        }
        self.positions.retain(|(id, _)| *id != log);
        if self.positions.len() >= MAX_LOGS {
            self.positions.pop_front();
        }
        self.positions.push_back((log, position));
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.since)?;
        for (log, position) in &self.positions {
            write!(f, ".{log:x}-{position:x}")?;
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Cursor, InvalidCursor> {
        let entry = |entry: &str| {
            let (log, position) = entry.split_once('-')?;
            Some((u32::from_str_radix(log, 16).ok()?, u64::from_str_radix(position, 16).ok()?))
        };
        let mut parts = text.split('.');
        let since =
            parts.next().and_then(|since| u64::from_str_radix(since, 16).ok()).ok_or(InvalidCursor)?;
        let positions = parts.take(MAX_LOGS).map(entry).collect::<Option<_>>().ok_or(InvalidCursor)?;
        Ok(Cursor { since, positions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_bounded_and_round_trips() {
        let mut cursor = Cursor::now();
        for log in 0..1000 {
            cursor.advance(log, 7);
        }
        assert_eq!((cursor.position(0), cursor.position(999)), (None, Some(7)));
        assert_eq!(cursor.to_string().parse::<Cursor>().ok(), Some(cursor));
        for text in ["", "x", "1.", "1.2", "1.2-x"] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
