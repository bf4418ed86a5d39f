//! The node's services that need no I/O.

/// The node's log. Each line is tagged with the plugin's name. The macros format like `println!`.
pub mod log {
    pub use crate::bindings::piko::plugin::log::Level;
    #[doc(inline)]
    pub use crate::{__debug as debug, __error as error, __info as info, __trace as trace, __warn as warn};

    /// Writes a line of at most 4 KiB.
    pub fn write(level: Level, message: &str) {
        crate::sys::log::write(level, message);
    }
}

/// Logs at the trace level.
#[doc(hidden)]
#[macro_export]
macro_rules! __trace { ($($arg:tt)+) => { $crate::log::write($crate::log::Level::Trace, &format!($($arg)+)) } }
/// Logs at the debug level.
#[doc(hidden)]
#[macro_export]
macro_rules! __debug { ($($arg:tt)+) => { $crate::log::write($crate::log::Level::Debug, &format!($($arg)+)) } }
/// Logs at the info level.
#[doc(hidden)]
#[macro_export]
macro_rules! __info { ($($arg:tt)+) => { $crate::log::write($crate::log::Level::Info, &format!($($arg)+)) } }
/// Logs at the warn level.
#[doc(hidden)]
#[macro_export]
macro_rules! __warn { ($($arg:tt)+) => { $crate::log::write($crate::log::Level::Warn, &format!($($arg)+)) } }
/// Logs at the error level.
#[doc(hidden)]
#[macro_export]
macro_rules! __error { ($($arg:tt)+) => { $crate::log::write($crate::log::Level::Error, &format!($($arg)+)) } }

/// Clocks. Unlike `std::time`, they work on every target and tests can set them.
pub mod clock {
    use std::time::Duration;

    /// Returns the time since 1970-01-01 UTC. This clock may jump.
    pub fn unix_time() -> Duration {
        Duration::from_millis(crate::sys::clock::wall_ms())
    }

    /// Returns the time since an arbitrary origin. It never decreases, and is not comparable across nodes.
    pub fn monotonic() -> Duration {
        Duration::from_nanos(crate::sys::clock::monotonic_ns())
    }

    /// Suspends the call, for up to `max_sleep` in total. The node serves other requests meanwhile.
    pub fn sleep(duration: Duration) {
        crate::sys::clock::sleep(duration.as_millis().try_into().unwrap_or(u64::MAX));
    }
}

/// Cryptographically secure random numbers.
pub mod random {
    /// Returns random bytes.
    pub fn bytes<const N: usize>() -> [u8; N] {
        const { assert!(N <= 65_536, "the node returns at most 64 KiB") };
        crate::sys::random::bytes(N as u32).try_into().expect("the node returns the requested length")
    }

    /// Returns a random number.
    pub fn u64() -> u64 {
        u64::from_le_bytes(bytes())
    }

    /// Returns 256 random bits in hexadecimal, for session IDs and nonces.
    pub fn token() -> String {
        bytes::<32>().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Counters in the node's `/metrics`: `piko_plugin_counted_total{plugin, name}`.
pub mod metrics {
    /// Adds to a counter. `name` has letters, digits and `_`, and a plugin may use 64 names.
    pub fn add(name: &str, delta: u64) {
        crate::sys::metrics::counter_add(name, delta);
    }
}

/// The plugin's `secrets`. The node redacts their values from the plugin's log lines and errors.
pub mod secrets {
    use crate::Result;

    /// Returns the secret's bytes, or `None` if it is not configured.
    pub fn get(name: &str) -> Option<Vec<u8>> {
        crate::sys::secrets::get(name)
    }

    /// Returns the secret as text without surrounding whitespace, or `None` if it is not configured. A secret that is
    /// empty or not UTF-8 is an error.
    pub fn optional(name: &str) -> Result<Option<String>> {
        let Some(bytes) = get(name) else { return Ok(None) };
        match std::str::from_utf8(bytes.trim_ascii()) {
            Ok("") => Err(format!("secrets.{name}: is empty").into()),
            Ok(text) => Ok(Some(text.to_owned())),
            Err(_) => Err(format!("secrets.{name}: is not UTF-8").into()),
        }
    }

    /// Returns the secret like [`optional`]. If it is missing, the error tells the operator to configure it.
    pub fn require(name: &str) -> Result<String> {
        optional(name)?.ok_or_else(|| format!("secrets.{name}: is required").into())
    }
}

/// The plugin's `files`. When one changes, the node replaces all instances, so `new` may parse it once.
pub mod files {
    use crate::{Result, sys};

    /// Returns the file's size in bytes, or `None` if it is not configured.
    pub fn size(name: &str) -> Option<u64> {
        sys::files::size(name)
    }

    /// Reads up to `len` bytes, and at most 1 MiB. Use it for files that are too large to copy into each instance.
    pub fn read_at(name: &str, offset: u64, len: u32) -> Result<Vec<u8>> {
        sys::files::read(name, offset, len).ok_or_else(|| format!("files.{name}: is required").into())
    }

    /// Reads the whole file.
    pub fn read(name: &str) -> Result<Vec<u8>> {
        let mut contents = Vec::with_capacity(usize::try_from(size(name).unwrap_or(0))?);
        loop {
            let chunk = read_at(name, contents.len() as u64, 1 << 20)?;
            if chunk.is_empty() {
                return Ok(contents);
            }
            contents.extend(chunk);
        }
    }

    /// Reads the whole file as text.
    pub fn read_to_string(name: &str) -> Result<String> {
        String::from_utf8(read(name)?).map_err(|_| format!("files.{name}: is not UTF-8").into())
    }
}

/// The cluster's endpoints, as known to this node.
pub mod router {
    /// Returns up to `limit` sorted endpoints that start with `prefix` and have an upstream.
    pub fn endpoints(prefix: &str, limit: u32) -> Vec<String> {
        crate::sys::router::endpoints(prefix, limit)
    }

    /// Returns the number of upstreams of an endpoint.
    pub fn upstreams(endpoint: &str) -> u32 {
        crate::sys::router::upstreams(endpoint)
    }

    /// Returns up to 1000 sorted IDs of the agents in the cluster that would take a new request for the endpoint, for
    /// [`Request::set_upstream`](crate::Request::set_upstream). Needs Piko 0.7.
    pub fn upstream_ids(endpoint: &str) -> Vec<String> {
        crate::sys::router::upstream_ids(endpoint)
    }
}
