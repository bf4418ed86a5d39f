//! Connection counters of a port, with rate-limited logging of rejections and closes by reason.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tracing::warn;

use crate::log_throttle::LogThrottle;

/// Minimum time between log lines for one reason. Each line has the count since the previous one.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The reason a port rejected or closed a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The port was full, with no idle connection to evict.
    Full,
    /// The client's address was at its limit.
    AddressShare,
    /// The port was full, and this connection had been idle longest.
    Evicted,
    /// The first byte timed out.
    NoFirstByte,
    /// A load balancer sent no valid PROXY protocol header.
    NoProxyHeader,
    /// The TLS handshake failed: wrong protocol, no common version, or no certificate.
    TlsFailed,
    /// The TLS handshake timed out.
    TlsTimeout,
    /// A request head timed out.
    SlowHead,
    /// The idle timeout expired between requests.
    Idle,
    /// A write timed out because the client was not reading.
    WriteStall,
    /// The connection reached its maximum lifetime.
    Lifetime,
    /// HTTP/2: more control frames than its requests account for.
    ControlFlood,
    /// HTTP/2: too many requests reset before their response.
    ResetFlood,
    /// The peer did not authenticate.
    Unauthenticated,
    /// The `accept` call failed.
    AcceptFailed,
}

impl Reason {
    /// Every reason, for the metrics.
    pub const ALL: [Reason; 15] = [
        Reason::Full,
        Reason::AddressShare,
        Reason::Evicted,
        Reason::NoFirstByte,
        Reason::NoProxyHeader,
        Reason::TlsFailed,
        Reason::TlsTimeout,
        Reason::SlowHead,
        Reason::Idle,
        Reason::WriteStall,
        Reason::Lifetime,
        Reason::ControlFlood,
        Reason::ResetFlood,
        Reason::Unauthenticated,
        Reason::AcceptFailed,
    ];

    /// The metric label value.
    pub const fn as_str(self) -> &'static str {
        match self {
            Reason::Full => "full",
            Reason::AddressShare => "address_share",
            Reason::Evicted => "evicted",
            Reason::NoFirstByte => "no_first_byte",
            Reason::NoProxyHeader => "no_proxy_header",
            Reason::TlsFailed => "tls_failed",
            Reason::TlsTimeout => "tls_timeout",
            Reason::SlowHead => "slow_head",
            Reason::Idle => "idle",
            Reason::WriteStall => "write_stall",
            Reason::Lifetime => "lifetime",
            Reason::ControlFlood => "control_flood",
            Reason::ResetFlood => "reset_flood",
            Reason::Unauthenticated => "unproven",
            Reason::AcceptFailed => "accept_failed",
        }
    }

    /// Whether this is a routine close, which is not logged.
    const fn is_ordinary(self) -> bool {
        matches!(self, Reason::Idle | Reason::Lifetime)
    }
}

/// The connection counters of one port.
pub struct Counts {
    port: &'static str,
    accepted: AtomicU64,
    left: AtomicU64,
    reasons: [Row; Reason::ALL.len()],
    malformed: LogThrottle,
}

struct Row {
    count: AtomicU64,
    log: LogThrottle,
}

impl Counts {
    /// Creates zeroed counters. `port` is the name used in logs and metrics.
    pub fn new(port: &'static str) -> Counts {
        Counts {
            port,
            accepted: AtomicU64::new(0),
            left: AtomicU64::new(0),
            reasons: std::array::from_fn(|_| Row {
                count: AtomicU64::new(0),
                log: LogThrottle::new(LOG_EVERY),
            }),
            malformed: LogThrottle::new(LOG_EVERY),
        }
    }

    /// The port's name in logs and metrics.
    pub fn port(&self) -> &'static str {
        self.port
    }

    /// The number of connections that got a permit.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    /// The number of connections rejected or closed for `reason`.
    pub fn of(&self, reason: Reason) -> u64 {
        self.row(reason).count.load(Relaxed)
    }

    /// The number of open connections.
    pub fn open(&self) -> u64 {
        // `left` first: `accepted` can only have grown by the time it is read, so the difference is never negative.
        let left = self.left.load(Relaxed);
        self.accepted().saturating_sub(left)
    }

    /// Counts a close that is routine on this port, and so is not logged.
    pub(crate) fn record_silently(&self, reason: Reason) {
        self.row(reason).count.fetch_add(1, Relaxed);
    }

    pub(crate) fn accept(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    pub(crate) fn leave(&self) {
        self.left.fetch_add(1, Relaxed);
    }

    /// Counts an event, and logs it unless the same reason was logged in the last minute. `detail` adds context, such
    /// as the client's address or the OS error.
    pub fn record(&self, reason: Reason, detail: &dyn std::fmt::Display) {
        if let Some(count) = self.count(reason) {
            warn!(port = self.port, reason = reason.as_str(), count, last = %detail, "connections closed or rejected");
        }
    }

    /// Logs that an HTTP/2 stream was reset as malformed, at most once a minute.
    pub(crate) fn record_malformed(&self, client: std::net::SocketAddr) {
        if let Some(count) = self.malformed.count() {
            let hint = "a common cause is a URL whose quotes or angle brackets are not percent-encoded";
            warn!(port = self.port, count, last = %client, hint, "malformed HTTP/2 requests refused");
        }
    }

    /// Counts an event. If a log line is due, returns the number of events to report.
    fn count(&self, reason: Reason) -> Option<u64> {
        let row = self.row(reason);
        row.count.fetch_add(1, Relaxed);
        if reason.is_ordinary() { None } else { row.log.count() }
    }

    fn row(&self, reason: Reason) -> &Row {
        &self.reasons[reason as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reason_is_logged_once_a_minute_with_its_count() {
        let counts = Counts::new("test");
        assert_eq!(counts.count(Reason::Full), Some(1));
        for _ in 0..999 {
            assert_eq!(counts.count(Reason::Full), None);
        }
        assert_eq!(counts.count(Reason::SlowHead), Some(1), "each reason is rate-limited separately");
        tokio::time::advance(LOG_EVERY).await;
        assert_eq!(counts.count(Reason::Full), Some(1000));
        assert_eq!(counts.of(Reason::Full), 1001);
    }

    #[test]
    fn each_reason_has_a_row_of_its_own() {
        for (at, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(at, reason as usize, "{}", reason.as_str());
        }
    }
}
