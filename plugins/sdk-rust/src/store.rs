//! State that outlives a request.

use std::time::Duration;

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A best-effort cache shared by this plugin's instances on one node. It never waits.
pub mod cache {
    use super::{Duration, millis};
    use crate::sys;

    /// Returns the value, or `None` if the key is unset, expired or evicted.
    pub fn get(key: &str) -> Option<Vec<u8>> {
        sys::cache::get(key)
    }

    /// Returns the value like [`get`], as text in which invalid UTF-8 is replaced.
    pub fn get_text(key: &str) -> Option<String> {
        get(key).map(crate::response::text)
    }

    /// Stores a value. Does nothing for a zero `ttl`, a key over 1 KiB or a value over a sixteenth of `max_cache`.
    pub fn set(key: &str, value: impl AsRef<[u8]>, ttl: Duration) {
        if millis(ttl) > 0 {
            sys::cache::set(key, value.as_ref(), millis(ttl));
        }
    }

    /// Removes a key.
    pub fn delete(key: &str) {
        sys::cache::delete(key);
    }
}

/// The plugin's key-value store. With `store.url`, all nodes share it; otherwise it is in the node's memory.
pub mod kv {
    use std::fmt;

    use super::{Duration, millis};
    pub use crate::bindings::piko::plugin::kv::KvError as ErrorKind;
    use crate::sys;

    /// Returns the value, or `None` if the key is unset or expired. A counter reads as its decimal digits.
    pub fn get(key: &str) -> Result<Option<Vec<u8>>, Error> {
        sys::kv::get(key).map_err(Error)
    }

    /// Returns the value like [`get`], as text in which invalid UTF-8 is replaced.
    pub fn get_text(key: &str) -> Result<Option<String>, Error> {
        Ok(get(key)?.map(crate::response::text))
    }

    /// Stores a value. Without `ttl`, it never expires.
    pub fn set(key: &str, value: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<(), Error> {
        sys::kv::set(key, value.as_ref(), ttl.map(millis)).map_err(Error)
    }

    /// Atomically stores a value unless the key exists, and returns whether it did. Use it for nonces and locks.
    pub fn set_if_absent(key: &str, value: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<bool, Error> {
        sys::kv::set_if_absent(key, value.as_ref(), ttl.map(millis)).map_err(Error)
    }

    /// Removes a key.
    pub fn delete(key: &str) -> Result<(), Error> {
        sys::kv::delete(key).map_err(Error)
    }

    /// Atomically adds `delta` and returns the new value. `ttl` applies only to a new counter.
    pub fn increment(key: &str, delta: i64, ttl: Option<Duration>) -> Result<i64, Error> {
        sys::kv::increment(key, delta, ttl.map(millis)).map_err(Error)
    }

    /// A failed store operation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Error(pub ErrorKind);

    impl fmt::Display for Error {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(match self.0 {
                ErrorKind::TooLarge => "kv: the key exceeds 1 KiB or the value 64 KiB",
                ErrorKind::Full => "kv: the store is full",
                ErrorKind::NotACounter => "kv: the value is not an integer",
                ErrorKind::Unavailable => "kv: the shared store is unavailable",
            })
        }
    }

    impl std::error::Error for Error {}
}

/// Fixed-window counters for quotas, kept in [`kv`].
pub mod counters {
    use super::{Duration, kv, millis};

    /// A counter's current window.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Count {
        /// The total, including this addition.
        pub value: u64,
        /// The time until the window ends.
        pub reset: Duration,
    }

    /// Adds `delta` to the counter's current window, and returns its count. A `delta` of 0 only reads it. Windows are
    /// aligned to the wall clock.
    pub fn add(key: &str, delta: u64, window: Duration) -> Result<Count, kv::Error> {
        let count = crate::sys::counters::add(key, delta, millis(window)).map_err(kv::Error)?;
        Ok(Count { value: count.value, reset: Duration::from_millis(count.reset_ms) })
    }
}
