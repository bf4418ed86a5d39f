//! Request rate limits, counted in the node's memory or in the shared store.
//!
//! This file picks a request's counter and the place to count it. `table.rs` holds the counters in memory.

mod table;

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use piko_store::{Store, StoreHandle};
use piko_wire::EndpointKey;
use sha2::{Digest, Sha256};

use self::table::{Quota, Table};
use crate::config::{RateLimitConfig, RateLimitKey};

/// All rules share one table, which bounds memory for the whole node and keeps counts across a reload.
static LOCAL: LazyLock<Local> =
    LazyLock::new(|| Local { table: Table::new(), hasher: RandomState::new(), epoch: Instant::now() });

struct Local {
    table: Table,
    /// The hasher of the table's keys. It is randomly keyed, so that a client cannot aim at another's entry.
    hasher: RandomState,
    epoch: Instant,
}

/// One `rate_limit` rule. Each endpoint that it matches is counted separately.
pub(crate) struct RateLimiter {
    name: String,
    /// A hash of the name and settings, so that only a changed rule starts over on reload.
    id: u64,
    quota: Quota,
    by: RateLimitKey,
    header: Option<HeaderName>,
    store: Arc<StoreHandle>,
}

/// The parts of a request that can select a counter.
#[derive(Clone, Copy)]
pub(crate) struct RateSubject<'a> {
    pub(crate) endpoint: &'a EndpointKey,
    /// The time at which a tenant with this ID was last deleted, which keeps its successor's counters apart.
    pub(crate) generation: Option<u64>,
    pub(crate) client: Option<IpAddr>,
    pub(crate) user: Option<&'a str>,
    /// The plugin that has named the user. Its users are counted apart from those of other methods.
    pub(crate) plugin: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RateDecision {
    Allowed,
    Limited { retry_after: Duration },
    StoreUnavailable,
}

/// A counter within one rule and endpoint. The variants keep a header value from naming an address's counter.
#[derive(Hash)]
enum Counter<'a> {
    Shared,
    V4([u8; 4]),
    /// A /64, since one host can use all of its addresses (RFC 8981).
    V6([u8; 8]),
    Value(&'a [u8]),
    PluginUser {
        plugin: &'a str,
        user: &'a str,
    },
}

impl RateLimiter {
    /// Compiles a validated rule. `name` must be unique among the rules, and the same on all nodes.
    pub(crate) fn new(name: &str, config: &RateLimitConfig, store: Arc<StoreHandle>) -> RateLimiter {
        let quota = Quota { interval: nanos(config.interval()), refill_time: nanos(config.refill_time()) };
        let header = match &config.by {
            RateLimitKey::Header(header) => header.parse().ok(),
            _ => None,
        };
        let id = LOCAL.hasher.hash_one((name, quota, &config.by));
        RateLimiter { name: name.to_owned(), id, quota, by: config.by.clone(), header, store }
    }

    /// Counts the request if it is within the limit.
    pub(crate) async fn check(&self, subject: RateSubject<'_>) -> RateDecision {
        let counter = self.counter(subject);
        if let Some(store) = self.store.current() {
            // The future is boxed, so that requests without a store do not carry the store client's large one.
            let decision = Box::pin(self.check_store(&store, subject, &counter)).await;
            if decision != RateDecision::StoreUnavailable || !store.fails_open() {
                return decision;
            }
        }
        let key = LOCAL.hasher.hash_one((self.id, subject.endpoint, subject.generation, &counter));
        match LOCAL.table.acquire(key, self.quota, || nanos(LOCAL.epoch.elapsed())) {
            Ok(()) => RateDecision::Allowed,
            Err(wait) => RateDecision::Limited { retry_after: Duration::from_nanos(wait) },
        }
    }

    async fn check_store(
        &self,
        store: &Store,
        subject: RateSubject<'_>,
        counter: &Counter<'_>,
    ) -> RateDecision {
        let interval = Duration::from_nanos(self.quota.interval);
        let burst = self.quota.refill_time / self.quota.interval;
        match store.rate_limit(&self.store_key(subject, counter), interval, burst).await {
            Ok(None) => RateDecision::Allowed,
            Ok(Some(retry_after)) => RateDecision::Limited { retry_after },
            Err(_) => RateDecision::StoreUnavailable,
        }
    }

    /// Returns a key that is the same on all nodes and versions. The digest bounds its length and hides API keys.
    fn store_key(&self, subject: RateSubject<'_>, counter: &Counter<'_>) -> String {
        let of_plugin;
        let (kind, value): (&str, &[u8]) = match counter {
            Counter::Shared => ("shared", &[]),
            Counter::V4(address) => ("v4", address),
            Counter::V6(prefix) => ("v6", prefix),
            Counter::Value(value) => ("value", value),
            Counter::PluginUser { plugin, user } => {
                of_plugin = format!("plugin {plugin}");
                (&of_plugin, user.as_bytes())
            }
        };
        let Quota { interval, refill_time } = self.quota;
        let rule = format!("{}\n{interval}\n{refill_time}\n{kind}\n", self.name);
        let digest = Sha256::new().chain_update(rule).chain_update(value).finalize();
        let generation = subject.generation.map(|at| format!(":{at}")).unwrap_or_default();
        format!("rate:{}:{}{generation}", subject.endpoint, hex::encode(&digest[..16]))
    }

    /// Selects the request's counter. A request without the configured identity or header counts by its address.
    fn counter<'a>(&self, subject: RateSubject<'a>) -> Counter<'a> {
        let value = match self.by {
            RateLimitKey::Endpoint => return Counter::Shared,
            RateLimitKey::Address => None,
            RateLimitKey::Identity => match (subject.plugin, subject.user) {
                (Some(plugin), Some(user)) => return Counter::PluginUser { plugin, user },
                (_, user) => user.map(str::as_bytes),
            },
            RateLimitKey::Header(_) => {
                self.header.as_ref().and_then(|name| only_value(subject.headers, name))
            }
        };
        match (value, subject.client.map(piko_net::client_prefix)) {
            (Some(value), _) if !value.is_empty() => Counter::Value(value),
            (_, Some(IpAddr::V4(address))) => Counter::V4(address.octets()),
            (_, Some(IpAddr::V6(address))) => Counter::V6(((address.to_bits() >> 64) as u64).to_be_bytes()),
            (_, None) => Counter::Shared,
        }
    }
}

/// Returns a header's value. A repeated header counts as missing, since the service might read another of its values
/// than the node.
fn only_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a [u8]> {
    let mut values = headers.get_all(name).into_iter();
    let first = values.next()?;
    if values.next().is_some() {
        return None;
    }
    Some(first.as_bytes())
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use futures_util::FutureExt;
    use prometheus::Registry;

    use super::*;

    fn limiter(name: &str, settings: &str) -> RateLimiter {
        let config = serde_yaml::from_str(&format!("{{requests: 1, {settings}}}")).unwrap();
        RateLimiter::new(name, &config, Arc::new(StoreHandle::new(&Registry::new())))
    }

    /// `values` are those of the header `x-key`. The first is also the user.
    fn allows(limiter: &RateLimiter, endpoint: &str, client: &str, values: &[&str]) -> bool {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append("x-key", value.parse().unwrap());
        }
        let endpoint: EndpointKey = endpoint.parse().unwrap();
        let user = values.first().copied();
        let subject = RateSubject {
            plugin: None,
            endpoint: &endpoint,
            generation: None,
            client: client.parse().ok(),
            user,
            headers: &headers,
        };
        limiter.check(subject).now_or_never().unwrap() == RateDecision::Allowed
    }

    #[test]
    fn addresses_count_per_endpoint_and_ipv6_by_prefix() {
        let limiter = limiter("addresses", "per: 1h");
        for (endpoint, client, allowed) in [
            ("a", "192.0.2.1", true),
            ("a", "::ffff:192.0.2.1", false),
            ("a", "192.0.2.2", true),
            ("acme/a", "192.0.2.1", true),
            ("a", "2001:db8::1", true),
            ("a", "2001:db8::ffff:0:0:2", false),
            ("a", "2001:db8:0:1::1", true),
        ] {
            assert_eq!(allows(&limiter, endpoint, client, &[]), allowed, "{endpoint} {client}");
        }
    }

    #[test]
    fn missing_value_falls_back_to_the_address() {
        for by in ["identity", "{header: X-Key}"] {
            let limiter = limiter("values", &format!("per: 1h, by: {by}"));
            assert!(allows(&limiter, "a", "192.0.2.1", &["one"]));
            assert!(!allows(&limiter, "a", "192.0.2.2", &["one"]));
            assert!(allows(&limiter, "a", "192.0.2.1", &[]));
            assert!(!allows(&limiter, "a", "192.0.2.1", &[""]));
            assert!(allows(&limiter, "a", "192.0.2.2", &[]));
            assert_eq!(allows(&limiter, "a", "192.0.2.2", &["two", "one"]), by == "identity");
        }
    }

    #[test]
    fn unchanged_rule_keeps_its_counts() {
        assert!(allows(&limiter("reload", "per: 1h, by: endpoint"), "a", "192.0.2.1", &[]));
        assert!(!allows(&limiter("reload", "per: 1h, by: endpoint"), "a", "192.0.2.2", &[]));
        assert!(allows(&limiter("reload", "per: 2h, by: endpoint"), "a", "192.0.2.1", &[]));
        assert!(allows(&limiter("other", "per: 1h, by: endpoint"), "a", "192.0.2.1", &[]));
    }
}
