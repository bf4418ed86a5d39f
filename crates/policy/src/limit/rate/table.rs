//! A fixed-size table of rate limit state, using the generic cell rate algorithm (GCRA; ITU-T I.371).
//!
//! The table is set-associative: a key can be in only one small set, so lookup and eviction take constant time and
//! nothing needs to sweep expired entries.

use parking_lot::Mutex;

/// The number of shards. Each is locked separately, and allocated on first use.
const SHARDS: usize = 256;
const SETS_PER_SHARD: usize = 128;
/// The number of entries per set. The table holds 524,288 entries in 12 MiB.
const WAYS: usize = 16;

/// A rate, in nanoseconds.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Quota {
    /// The time that one request uses up.
    pub(super) interval: u64,
    /// How far a key may run ahead of the clock: `interval` times the burst.
    pub(super) refill_time: u64,
}

/// What a key has done since it was last idle. Lower values are evicted first, so new keys displace each other rather
/// than a limited client.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    #[default]
    Single,
    Repeated,
    Limited,
}

#[derive(Clone, Copy, Default)]
struct Entry {
    key: u64,
    /// The theoretical arrival time. Once it has passed, the key has its whole burst and the entry is free.
    arrival: u64,
    /// The time of the key's last request, in seconds.
    last_seen: u32,
    activity: Activity,
}

type Set = [Entry; WAYS];

pub(super) struct Table {
    shards: Vec<Mutex<Vec<Set>>>,
}

impl Table {
    pub(super) fn new() -> Table {
        Table { shards: (0..SHARDS).map(|_| Mutex::default()).collect() }
    }

    /// Counts a request, or returns the nanoseconds until one is allowed. `key` is a hash that clients cannot predict.
    pub(super) fn acquire(&self, key: u64, quota: Quota, clock: impl FnOnce() -> u64) -> Result<(), u64> {
        let index = key as usize;
        let mut sets = self.shards[index % SHARDS].lock();
        if sets.is_empty() {
            sets.resize(SETS_PER_SHARD, Set::default());
        }
        // The clock is read under the lock. An earlier time than the previous request's would reject the last of a
        // burst.
        let now = clock();
        let set = &mut sets[index / SHARDS % SETS_PER_SHARD];
        let found = set.iter().position(|entry| entry.key == key);
        let way = found.unwrap_or_else(|| victim(set, now));
        let entry = &mut set[way];
        if found.is_some() && entry.arrival > now {
            entry.activity = entry.activity.max(Activity::Repeated);
        } else {
            *entry = Entry { key, arrival: now, ..Entry::default() };
        }
        entry.last_seen = (now / 1_000_000_000) as u32;

        let arrival = entry.arrival + quota.interval;
        let wait = (arrival - now).saturating_sub(quota.refill_time);
        if wait > 0 {
            entry.activity = Activity::Limited;
            return Err(wait);
        }
        entry.arrival = arrival;
        Ok(())
    }
}

/// The position for a new key: a free entry, or else the least recently seen of the least active.
fn victim(set: &Set, now: u64) -> usize {
    let free = set.iter().position(|entry| entry.arrival <= now);
    free.or_else(|| (0..WAYS).min_by_key(|&way| (set[way].activity, set[way].last_seen))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn quota(interval: u64, burst: u64) -> Quota {
        Quota { interval, refill_time: interval * burst }
    }

    #[test]
    fn allows_a_burst_and_then_the_sustained_rate() {
        let table = Table::new();
        let acquire = |now: u64| table.acquire(7, quota(10, 2), || now);
        assert_eq!([acquire(0), acquire(0), acquire(0), acquire(4)], [Ok(()), Ok(()), Err(10), Err(6)]);
        assert_eq!([acquire(10), acquire(10)], [Ok(()), Err(10)], "rejected requests are not counted");
        assert_eq!([acquire(900), acquire(900), acquire(900)], [Ok(()), Ok(()), Err(10)]);
        assert_eq!((1000..2000).filter(|&now| acquire(now).is_ok()).count(), 101);
    }

    #[test]
    fn a_million_keys_neither_grow_the_table_nor_reset_a_limited_client() {
        let table = Table::new();
        let client = u64::MAX;
        let minute = quota(60 * SECOND, 1);
        assert!(table.acquire(client, minute, || 0).is_ok());
        assert!(table.acquire(client, minute, || 0).is_err());
        // These are newer than the client's entry, and expire later.
        let hour = quota(3600 * SECOND, 1);
        assert!((0..1_000_000).all(|key| table.acquire(key, hour, || SECOND).is_ok()));
        assert_eq!(table.acquire(client, minute, || 2 * SECOND), Err(58 * SECOND));
        let sets: usize = table.shards.iter().map(|shard| shard.lock().capacity()).sum();
        assert_eq!(sets * size_of::<Set>(), 12 << 20);
    }

    #[test]
    fn a_set_full_of_limited_keys_still_limits_a_new_one() {
        let table = Table::new();
        let hour = quota(3600 * SECOND, 1);
        for n in 0..3 * WAYS as u64 {
            assert!(table.acquire(n << 32, hour, || n * SECOND).is_ok());
            assert!(table.acquire(n << 32, hour, || n * SECOND).is_err());
            assert!(
                table.acquire(0, hour, || n * SECOND).is_err(),
                "a client that keeps trying stays limited"
            );
        }
    }
}
