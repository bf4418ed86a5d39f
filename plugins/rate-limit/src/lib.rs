//! A rate limit on one node, with a token bucket for each client. The plugin responds with 429 and `Retry-After` when a
//! bucket is empty.
//!
//! Buckets live in `kv`, so all instances share them. Each has two counters: the amount consumed, and the
//! time of the last refill.

use std::net::Ipv6Addr;

use piko_plugin::{Plugin, Request, Verdict, clock, config, kv, metrics, plugin, respond_with};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RateLimit {
    /// The number of tokens added in each `per` interval.
    rate: u32,
    #[serde(default)]
    per: Per,
    /// The bucket's capacity in tokens. The default is `rate`.
    burst: Option<u32>,
    /// How clients are identified. The default is by address.
    #[serde(default)]
    by: By,
}

/// The interval of `rate`. Each variant's value is its length in seconds.
#[derive(Deserialize, Default, Clone, Copy)]
#[serde(rename_all = "snake_case")]
enum Per {
    #[default]
    Second = 1,
    Minute = 60,
    Hour = 3600,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "snake_case")]
enum By {
    /// The client's address, resolved through trusted load balancers. For IPv6, see [`client`].
    #[default]
    Address,
    /// A header's value, such as the tenant that `api-key` sets.
    Header(String),
    /// The endpoint, whose clients all share one bucket.
    Endpoint,
}

impl RateLimit {
    fn check(self) -> Result<Self, String> {
        match (self.rate, self.burst) {
            (0, _) => Err("rate: must be at least 1".into()),
            (_, Some(0)) => Err("burst: must be at least 1".into()),
            _ => Ok(self),
        }
    }

    /// Returns the number of units in a token. Buckets count in units, of which each millisecond refills `rate`.
    fn units_per_token(&self) -> i64 {
        1000 * self.per as i64
    }

    /// Returns a bucket's capacity in units.
    fn capacity(&self) -> i64 {
        i64::from(self.burst.unwrap_or(self.rate)) * self.units_per_token()
    }

    /// Returns how long a bucket lives, which is ten times its fill time and at least a minute. An idle bucket is full
    /// by then, and a client in steady use gains at most a tenth.
    fn lifetime_ms(&self) -> u64 {
        (self.capacity() as u64 * 10 / u64::from(self.rate)).max(60_000)
    }

    fn key(&self, request: &Request) -> Vec<u8> {
        match &self.by {
            By::Header(name) => request.header(name).unwrap_or_default(),
            By::Endpoint => request.endpoint().unwrap_or_default().into_bytes(),
            By::Address => client(request.client_ip()).into_bytes(),
        }
    }

    /// Takes one token. The error holds the seconds until one is available.
    fn take(&self, bucket: &str, now_ms: i64, store: &impl Counters) -> Result<(), i64> {
        let taken_key = format!("t:{bucket}");
        let filled_key = format!("f:{bucket}");
        self.refill(&taken_key, &filled_key, now_ms, store);

        let taken = store.add(&taken_key, self.units_per_token());
        let shortfall = taken - self.capacity();
        if shortfall <= 0 {
            return Ok(());
        }

        // A rejected request costs nothing, so put its token back.
        store.add(&taken_key, -self.units_per_token());
        let units_per_second = i64::from(self.rate) * 1000;
        Err((shortfall + units_per_second - 1) / units_per_second)
    }

    /// Gives a bucket the units that it has earned since its last refill. `taken_key` counts the units consumed, and
    /// `filled_key` holds the time of that refill.
    fn refill(&self, taken_key: &str, filled_key: &str, now_ms: i64, store: &impl Counters) {
        let elapsed_ms = now_ms - store.add(filled_key, 0);
        if elapsed_ms <= 0 {
            return;
        }

        // The instance that advances the timestamp does the refill. If the sum shows that another instance has advanced
        // it meanwhile, this one undoes its own addition.
        let filled_ms = store.add(filled_key, elapsed_ms);
        if filled_ms != now_ms {
            store.add(filled_key, -elapsed_ms);
            return;
        }

        let taken = store.add(taken_key, 0);
        let refill = elapsed_ms.saturating_mul(i64::from(self.rate)).min(taken);
        if refill > 0 {
            store.add(taken_key, -refill);
        }
    }
}

/// Maps an IPv6 address to its /64, since a client can use any address in it (RFC 6177).
fn client(address: String) -> String {
    match address.parse::<Ipv6Addr>() {
        Ok(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).to_string(),
        Err(_) => address,
    }
}

/// The atomic counters that hold the buckets. Tests supply their own.
trait Counters {
    /// Adds `delta`, which may be 0 to read, and returns the new value.
    fn add(&self, key: &str, delta: i64) -> i64;
}

/// Counters in the node's `kv` store.
struct Kv {
    lifetime_ms: u64,
}

impl Counters for Kv {
    fn add(&self, key: &str, delta: i64) -> i64 {
        // Fail open when the store is full, and count it.
        kv::increment(key, delta, Some(self.lifetime_ms)).unwrap_or_else(|_| {
            metrics::counter_add("store_full", 1);
            0
        })
    }
}

impl Plugin for RateLimit {
    fn new(text: &str) -> Result<Self, String> {
        config::<RateLimit>(text)?.check()
    }

    fn on_request(&self, request: &Request) -> Verdict {
        let key = self.key(request);
        let bucket = String::from_utf8_lossy(&key[..key.len().min(256)]);
        let store = Kv { lifetime_ms: self.lifetime_ms() };
        let now_ms = (clock::monotonic_ns() / 1_000_000) as i64;
        match self.take(&bucket, now_ms, &store) {
            Ok(()) => Verdict::Next,
            Err(seconds) => {
                metrics::counter_add("limited", 1);
                respond_with(429, &[("retry-after", &seconds.to_string())], "too many requests\n")
            }
        }
    }
}

plugin!(RateLimit);

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::HashMap;

    use super::*;

    #[derive(Default)]
    struct Memory(RefCell<HashMap<String, i64>>);

    impl Counters for Memory {
        fn add(&self, key: &str, delta: i64) -> i64 {
            let mut map = self.0.borrow_mut();
            let value = map.entry(key.to_owned()).or_default();
            *value += delta;
            *value
        }
    }

    #[test]
    fn a_bucket_empties_and_refills() {
        let limit = config::<RateLimit>(r#"{"rate":2,"burst":3}"#).expect("fine");
        let store = Memory::default();
        let take = |ms| limit.take("a", ms, &store);
        assert!((0..3).all(|_| take(10_000).is_ok()));
        assert_eq!(take(10_000), Err(1));
        assert_eq!(take(10_499), Err(1), "half a second a token");
        assert_eq!(take(10_500), Ok(()));
        assert!(take(10_501).is_err());
        assert!((0..3).all(|_| take(100_000).is_ok()), "no more than full");
        assert!(take(100_000).is_err());
        assert!(limit.take("b", 100_000, &store).is_ok(), "others have their own");
    }

    #[test]
    fn per_minute_rate_refills_evenly() {
        let limit = config::<RateLimit>(r#"{"rate":5,"per":"minute","burst":1}"#).expect("fine");
        let store = Memory::default();
        let at = |seconds: i64| limit.take("a", 1_000_000 + seconds * 1000, &store);
        assert_eq!((at(0), at(1), at(11), at(12)), (Ok(()), Err(11), Err(1), Ok(())));
    }

    #[test]
    fn ipv6_clients_are_grouped_by_network() {
        let client = |address: &str| client(address.to_owned());
        assert_ne!(client("192.0.2.1"), client("192.0.2.2"));
        assert_eq!(client("2001:db8:1:2::1"), client("2001:db8:1:2:ffff::9"));
        assert_ne!(client("2001:db8:1:2::1"), client("2001:db8:1:3::1"));
    }

    #[test]
    fn sustained_rate_matches_the_limit() {
        let limit = config::<RateLimit>(r#"{"rate":100,"burst":10}"#).expect("fine");
        let store = Memory::default();
        let taken = (0..10_000).filter(|ms| limit.take("a", 1_000_000 + ms, &store).is_ok()).count();
        assert!((1000..=1011).contains(&taken), "{taken} in ten seconds");
    }
}
