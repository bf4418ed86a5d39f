//! Per-endpoint metrics. Agents choose the names and each endpoint has about 30 time series, so the number of tracked
//! endpoints is limited. The rest are counted together as `(other)`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use piko_policy::share::{Holdings, Tenant};
use piko_telemetry::metrics::{counters, gauges, latencies};
use piko_wire::{EndpointKey, TenantId};
use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};

use super::gauge_guard::GaugeGuard;

/// The label shared by untracked endpoints. It cannot collide: endpoint names have no parentheses.
const OTHER: &str = "(other)";
/// An endpoint without requests for this long may be evicted. Prometheus keeps its history.
const IDLE: Duration = Duration::from_secs(3600);
/// Minimum interval between unsuccessful eviction scans, which visit every endpoint.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Values of the `class` label, indexed by the first digit of the status. 0 means no response.
const CLASSES: [&str; 6] = ["0", "1xx", "2xx", "3xx", "4xx", "5xx"];

/// The metrics of all endpoints.
pub(crate) struct EndpointMetrics {
    requests: IntCounterVec,
    latency: HistogramVec,
    bytes: IntCounterVec,
    in_flight: IntGaugeVec,
    slots: RwLock<Slots>,
    other: Arc<Series>,
    started: Instant,
}

struct Slots {
    max: usize,
    tracked: HashMap<EndpointKey, Arc<Series>>,
    holdings: Holdings,
    /// The slots of the tenant that holds most. Kept, because every request to an untracked endpoint reads it.
    largest: usize,
    last_scan: Option<Instant>,
}

/// The metrics of one endpoint.
struct Series {
    requests: [IntCounter; CLASSES.len()],
    latency: Histogram,
    bytes_in: IntCounter,
    bytes_out: IntCounter,
    in_flight: IntGauge,
    /// The time of the last request, in milliseconds since the metrics were created.
    last_request: AtomicU64,
    /// When each error code last occurred.
    errors: Mutex<BTreeMap<&'static str, Instant>>,
}

/// Cumulative counts of one endpoint.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Totals {
    /// Completed requests.
    pub requests: u64,
    /// Completed requests with a status of 500 or above.
    pub failed: u64,
    /// Total duration of the completed requests.
    pub seconds: f64,
    /// Requests in flight.
    pub in_flight: i64,
}

/// A request to an endpoint, in flight until it is dropped.
pub(crate) struct EndpointRequest {
    series: Arc<Series>,
    _in_flight: GaugeGuard,
}

impl EndpointMetrics {
    pub(super) fn new(r: &Registry, max: usize) -> EndpointMetrics {
        let requests = counters(
            r,
            "piko_endpoint_requests_total",
            "Completed requests, by status class (`2xx` and so on; `0` if there was no response)",
            &["endpoint", "class"],
        );
        let latency = latencies(
            r,
            "piko_endpoint_request_latency_seconds",
            "Time from the request to the end of the response",
            &["endpoint"],
        );
        let bytes = counters(
            r,
            "piko_endpoint_bytes_total",
            "Body bytes received from (`in`) and sent to (`out`) clients",
            &["endpoint", "direction"],
        );
        let in_flight = gauges(r, "piko_endpoint_requests_in_flight", "Requests in flight", &["endpoint"]);
        let other = Arc::new(Series::new(&requests, &latency, &bytes, &in_flight, OTHER));
        let slots = RwLock::new(Slots {
            max,
            tracked: HashMap::new(),
            holdings: Holdings::default(),
            largest: 0,
            last_scan: None,
        });
        EndpointMetrics { requests, latency, bytes, in_flight, slots, other, started: Instant::now() }
    }

    /// Starts a request to a listener that has upstreams. For a wildcard match, `listener` must be the wildcard,
    /// because the client chooses the first label.
    pub(crate) fn enter(&self, listener: &EndpointKey) -> EndpointRequest {
        let known = self.slots.read().tracked.get(listener).cloned();
        let series = known.unwrap_or_else(|| self.track(listener, Instant::now()));
        series.last_request.store(self.age(Instant::now()), Relaxed);
        EndpointRequest { _in_flight: GaugeGuard::new(&series.in_flight), series }
    }

    /// Starts a request to a listener without upstreams, if it is already tracked. Otherwise clients could fill all
    /// slots with made-up names.
    pub(crate) fn enter_known(&self, listener: &EndpointKey) -> Option<EndpointRequest> {
        let series = self.slots.read().tracked.get(listener)?.clone();
        Some(EndpointRequest { _in_flight: GaugeGuard::new(&series.in_flight), series })
    }

    /// Cumulative counts, by endpoint.
    pub(crate) fn totals(&self) -> BTreeMap<String, Totals> {
        let slots = self.slots.read();
        let known = slots.tracked.iter().map(|(name, series)| (name.to_string(), series.totals()));
        let other = Some((OTHER.to_owned(), self.other.totals()));
        known.chain(other.filter(|(_, other)| other.requests > 0)).collect()
    }

    /// By error code, up to `max` tracked endpoints that had it last.
    pub(crate) fn by_error(&self, max: usize) -> BTreeMap<String, Vec<String>> {
        let mut all = Vec::new();
        for (name, series) in &self.slots.read().tracked {
            all.extend(series.errors.lock().iter().map(|(code, at)| (*at, *code, name.clone())));
        }
        all.sort_unstable();
        let mut by_error = BTreeMap::<String, Vec<String>>::new();
        for (_, code, name) in all.into_iter().rev() {
            let names = by_error.entry(code.to_owned()).or_default();
            if names.len() < max {
                names.push(name.to_string());
            }
        }
        by_error
    }

    fn age(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }

    /// Starts tracking an endpoint. Returns the `(other)` series if no slot is available.
    fn track(&self, listener: &EndpointKey, now: Instant) -> Arc<Series> {
        let mut slots = self.slots.write();
        if let Some(series) = slots.tracked.get(listener) {
            return series.clone();
        }
        if slots.tracked.len() >= slots.max
            && !self.evict_idle(&mut slots, now)
            && !self.evict_for(&mut slots, &listener.tenant)
        {
            return self.other.clone();
        }
        let label = listener.to_string();
        let series = Series::new(&self.requests, &self.latency, &self.bytes, &self.in_flight, &label);
        let series = Arc::new(series);
        series.last_request.store(self.age(now), Relaxed);
        slots.tracked.insert(listener.clone(), series.clone());
        slots.holdings.add(&listener.tenant, 1);
        slots.largest = slots.largest.max(slots.holdings.of(&listener.tenant));
        series
    }

    /// Evicts the endpoint that has been idle longest, if that is at least [`IDLE`]. Returns whether it did.
    fn evict_idle(&self, slots: &mut Slots, now: Instant) -> bool {
        if slots.last_scan.is_some_and(|last_scan| now.saturating_duration_since(last_scan) < SCAN_INTERVAL) {
            return false;
        }
        slots.last_scan = Some(now);
        let idle = |series: &Series| self.age(now).saturating_sub(series.last_request.load(Relaxed));
        let long = slots.tracked.iter().filter(|(_, series)| {
            series.in_flight.get() == 0 && u128::from(idle(series)) >= IDLE.as_millis()
        });
        let Some(longest) = long.max_by_key(|(_, series)| idle(series)).map(|(name, _)| name.clone()) else {
            return false;
        };
        slots.last_scan = None;
        self.remove(slots, &longest);
        true
    }

    /// Evicts the endpoint that has been idle longest of the tenant that holds most, if that still leaves it as many as
    /// `tenant` will have. Returns whether it did.
    fn evict_for(&self, slots: &mut Slots, tenant: &Tenant) -> bool {
        if slots.largest <= slots.holdings.of(tenant) + 1 {
            return false;
        }
        let of_largest =
            slots.tracked.iter().filter(|(name, _)| slots.holdings.of(&name.tenant) == slots.largest);
        let longest = of_largest.min_by_key(|(_, series)| series.last_request.load(Relaxed));
        let Some(name) = longest.map(|(name, _)| name.clone()) else { return false };
        self.remove(slots, &name);
        true
    }

    /// Frees the slots of some tenants.
    pub(crate) fn forget(&self, is_gone: impl Fn(&TenantId) -> bool) {
        let slots = &mut *self.slots.write();
        let gone = slots.tracked.keys().filter(|name| name.tenant.as_ref().is_some_and(&is_gone));
        for name in gone.cloned().collect::<Vec<_>>() {
            self.remove(slots, &name);
        }
    }

    fn remove(&self, slots: &mut Slots, name: &EndpointKey) {
        slots.tracked.remove(name);
        slots.holdings.remove(&name.tenant, 1);
        slots.largest = slots.holdings.largest().map_or(0, |(_, held)| held);
        let label = name.to_string();
        for class in CLASSES {
            // A missing series is not an error.
            let _ = self.requests.remove_label_values(&[&label, class]);
        }
        let _ = self.latency.remove_label_values(&[&label]);
        for direction in ["in", "out"] {
            let _ = self.bytes.remove_label_values(&[&label, direction]);
        }
        let _ = self.in_flight.remove_label_values(&[&label]);
    }
}

impl Series {
    fn new(
        requests: &IntCounterVec,
        latency: &HistogramVec,
        bytes: &IntCounterVec,
        in_flight: &IntGaugeVec,
        label: &str,
    ) -> Series {
        Series {
            requests: CLASSES.map(|class| requests.with_label_values(&[label, class])),
            latency: latency.with_label_values(&[label]),
            bytes_in: bytes.with_label_values(&[label, "in"]),
            bytes_out: bytes.with_label_values(&[label, "out"]),
            in_flight: in_flight.with_label_values(&[label]),
            last_request: AtomicU64::new(0),
            errors: Mutex::default(),
        }
    }
}

impl Series {
    fn totals(&self) -> Totals {
        Totals {
            requests: self.requests.iter().map(IntCounter::get).sum(),
            failed: self.requests[5].get(),
            seconds: self.latency.get_sample_sum(),
            in_flight: self.in_flight.get(),
        }
    }
}

impl EndpointRequest {
    pub(crate) fn record_error(&self, code: &'static str) {
        self.series.errors.lock().insert(code, Instant::now());
    }

    /// Records the completed request. `status` is 0 if there was no response. Sizes are body bytes.
    pub(crate) fn done(self, status: u16, elapsed: Duration, bytes_in: usize, bytes_out: usize) {
        let class = usize::from(status / 100).min(CLASSES.len() - 1);
        self.series.requests[class].inc();
        self.series.latency.observe(elapsed.as_secs_f64());
        self.series.bytes_in.inc_by(bytes_in as u64);
        self.series.bytes_out.inc_by(bytes_out as u64);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use prometheus::TextEncoder;

    use super::*;

    fn metrics(max: usize) -> (Registry, EndpointMetrics) {
        let registry = Registry::new();
        let metrics = EndpointMetrics::new(&registry, max);
        (registry, metrics)
    }

    fn key(name: &str) -> EndpointKey {
        name.parse().unwrap()
    }

    /// The number of 2xx responses of an endpoint.
    fn successes(registry: &Registry, endpoint: &str) -> Option<f64> {
        let text = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        let name = format!("piko_endpoint_requests_total{{class=\"2xx\",endpoint=\"{endpoint}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&name)).map(|value| value.parse().unwrap())
    }

    #[test]
    fn endpoints_over_the_limit_are_counted_together() {
        let (registry, metrics) = metrics(2);
        for name in ["one", "two", "three", "four", "one"] {
            metrics.enter(&key(name)).done(200, Duration::ZERO, 0, 0);
        }
        assert_eq!(successes(&registry, "one"), Some(2.0));
        assert_eq!(successes(&registry, "two"), Some(1.0));
        assert_eq!(successes(&registry, "three"), None);
        assert_eq!(successes(&registry, OTHER), Some(2.0));
        assert!(metrics.enter_known(&key("five")).is_none() && metrics.enter_known(&key("one")).is_some());
    }

    #[test]
    fn tenants_share_the_slots_and_a_deleted_one_frees_its_own() {
        let (_, metrics) = metrics(4);
        for name in ["a/1", "a/2", "a/3", "a/4", "b/1", "b/2", "b/3", "a/5"] {
            metrics.enter(&key(name));
        }
        let tenants = || metrics.totals().keys().map(|name| &name[..1]).collect::<String>();
        assert_eq!(tenants(), "aabb");
        metrics.forget(|id| id.as_str() == "a");
        assert_eq!(tenants(), "bb");
    }

    #[test]
    fn an_idle_endpoint_is_evicted() {
        let (registry, metrics) = metrics(2);
        let busy = metrics.enter(&key("busy"));
        metrics.enter(&key("idle")).done(204, Duration::ZERO, 1, 2);
        let after = |duration: Duration| Instant::now() + duration;
        let track = |now| metrics.track(&key("new"), now).latency.get_sample_count();
        track(after(IDLE / 2));
        assert_eq!((successes(&registry, "idle"), successes(&registry, "new")), (Some(1.0), None));
        track(after(IDLE * 2));
        assert_eq!((successes(&registry, "idle"), successes(&registry, "new")), (None, Some(0.0)));
        assert_eq!(successes(&registry, "busy"), Some(0.0), "it has a request in flight");
        drop(busy);
    }

    #[test]
    fn a_limit_of_zero_tracks_no_endpoint() {
        let (registry, metrics) = metrics(0);
        metrics.enter(&key("one")).done(99, Duration::ZERO, 0, 0);
        metrics.enter(&key("one")).done(700, Duration::ZERO, 0, 0);
        assert_eq!((successes(&registry, "one"), successes(&registry, OTHER)), (None, Some(0.0)));
    }
}
