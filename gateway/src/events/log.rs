//! The recent events that this node published, in a ring buffer.

use std::collections::VecDeque;
use std::sync::Arc;

use piko_units::unix_millis;
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use super::record::Record;

/// Events retained per node: a few megabytes.
pub(crate) const CAPACITY: usize = 10_000;
/// The admin route at which nodes read each other's logs.
pub(crate) const LOCAL_PATH: &str = "/status/events/local";

/// The events that a reader wants.
pub(crate) struct Selection {
    /// `None` starts at the oldest retained event.
    pub(crate) after: Option<Cursor>,
    /// Empty selects all types.
    pub(crate) types: Vec<&'static str>,
    /// If more events match, the latest are returned.
    pub(crate) limit: usize,
}

/// The selected events of one log, oldest first.
#[derive(Serialize, Deserialize)]
pub(crate) struct Page {
    /// The log's ID, which changes when the node restarts.
    pub(crate) log: u32,
    /// The position of the next event.
    pub(crate) position: u64,
    /// Events after the cursor that are no longer retained.
    pub(crate) missed: u64,
    pub(crate) events: Vec<Arc<Record>>,
}

pub(super) struct Log {
    id: u32,
    /// The position of the oldest entry.
    first: u64,
    /// Each event with its Unix time in milliseconds.
    entries: VecDeque<(u64, Arc<Record>)>,
}

impl Log {
    pub(super) fn new() -> Log {
        Log { id: rand::random(), first: 0, entries: VecDeque::new() }
    }

    pub(super) fn append(&mut self, record: Arc<Record>) {
        if self.entries.len() == CAPACITY {
            self.entries.pop_front();
            self.first += 1;
        }
        self.entries.push_back((unix_millis(), record));
    }

    pub(super) fn read(&self, selection: &Selection) -> Page {
        let start = selection.after.as_ref().map_or(self.first, |cursor| {
            let by_time = || self.first + self.entries.partition_point(|(at, _)| *at < cursor.since) as u64;
            cursor.position(self.id).unwrap_or_else(by_time)
        });
        let skip = usize::try_from(start.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let unread = self.entries.range(skip.min(self.entries.len())..).map(|(_, record)| record);
        let selected = unread
            .rev()
            .filter(|record| selection.types.is_empty() || selection.types.contains(&&*record.kind));
        let mut events: Vec<_> = selected.take(selection.limit).cloned().collect();
        events.reverse();
        let position = self.first + self.entries.len() as u64;
        Page { log: self.id, position, missed: self.first.saturating_sub(start), events }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::events::Event;

    #[test]
    fn slow_reader_learns_how_many_events_it_missed() {
        let event = Event::TokenRevoked { id: None, subject: None, tenant: None, blocked: false };
        let record = Arc::new(Record::of_event(event, &"node".parse().unwrap()));
        let mut log = Log::new();
        for _ in 0..CAPACITY + 5 {
            log.append(record.clone());
        }
        let read = |position, types| {
            let mut cursor = Cursor::now();
            cursor.advance(log.id, position);
            let page = log.read(&Selection { after: Some(cursor), types, limit: CAPACITY });
            (page.missed, page.events.len())
        };
        assert_eq!(read(2, vec![]), (3, CAPACITY));
        assert_eq!(read(CAPACITY as u64, vec!["token.revoked"]), (0, 5));
        assert_eq!(read(CAPACITY as u64, vec!["agent.connected"]), (0, 0));
        assert_eq!(read(u64::MAX, vec![]), (0, 0));
    }
}
