//! The `Server-Timing` response header (W3C Server Timing): `proxy.server_timing`.

use std::fmt::Write as _;
use std::time::Duration;

use pingora_error::Result;
use pingora_http::ResponseHeader;

use crate::proxy::context::RequestContext;

/// The header's name, for which `http` has no constant.
const SERVER_TIMING: &str = "server-timing";

/// Reports how the time to the response head was spent.
pub(crate) fn report(response: &mut ResponseHeader, ctx: &RequestContext) -> Result<()> {
    let upstream = ctx.attempt_started.map(|start| start.elapsed()).unwrap_or_default();
    let total = ctx.current.first_byte.unwrap_or_default();
    let attempts = ctx.tries();
    append(response, Timings { total, queued: ctx.queued, retried: ctx.retried, upstream, attempts })
}

/// The breakdown of a request's latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Timings {
    /// The time from the request head to the response head.
    total: Duration,
    /// The time spent waiting for a permit or an upstream.
    queued: Duration,
    /// The time spent in failed attempts.
    retried: Duration,
    /// The time spent in the final attempt: tunnel, agent and service.
    upstream: Duration,
    /// The number of attempts.
    attempts: usize,
}

/// Appends the header after any that the service sent.
fn append(response: &mut ResponseHeader, timings: Timings) -> Result<()> {
    response.append_header(SERVER_TIMING, timings.text()).map(drop)
}

impl Timings {
    /// Formats the header's value. The `piko-` prefix avoids collisions with the service's metric names, such as `db`
    /// or `cache`.
    fn text(self) -> String {
        let elsewhere = self.queued + self.retried + self.upstream;
        let node = self.total.saturating_sub(elsewhere);
        let mut text = format!("piko-node;dur={}, piko-queue;dur={}", Ms(node), Ms(self.queued));
        if self.attempts > 1 {
            // Writing to a string does not fail.
            let _ = write!(text, ", piko-retries;dur={};desc=\"{}\"", Ms(self.retried), self.attempts - 1);
        }
        let _ = write!(text, ", piko-upstream;dur={}", Ms(self.upstream));
        text
    }
}

/// A duration that is displayed as milliseconds with three decimals.
struct Ms(Duration);

impl std::fmt::Display for Ms {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let micros = self.0.as_micros();
        write!(f, "{}.{:03}", micros / 1000, micros % 1000)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn timings(attempts: usize, micros: [u64; 4]) -> Timings {
        let [total, queued, retried, upstream] = micros.map(Duration::from_micros);
        Timings { total, queued, retried, upstream, attempts }
    }

    #[test]
    fn parts_add_up_to_total() {
        let text = timings(1, [15_250, 250, 0, 14_003]).text();
        assert_eq!(text, "piko-node;dur=0.997, piko-queue;dur=0.250, piko-upstream;dur=14.003");
    }

    #[test]
    fn reports_retry_time_and_count() {
        let text = timings(3, [1_020_000, 1_000, 1_001_500, 17_000]).text();
        assert_eq!(
            text,
            "piko-node;dur=0.500, piko-queue;dur=1.000, piko-retries;dur=1001.500;desc=\"2\", \
             piko-upstream;dur=17.000"
        );
    }

    #[test]
    fn node_time_is_never_negative() {
        let text = timings(1, [10, 8, 0, 5]).text();
        assert!(text.starts_with("piko-node;dur=0.000, "), "{text}");
    }

    #[test]
    fn keeps_upstream_header() {
        let mut response = ResponseHeader::build(200, None).unwrap();
        response.append_header(SERVER_TIMING, "db;dur=53").unwrap();
        append(&mut response, timings(1, [3, 1, 0, 1])).unwrap();
        let all: Vec<_> =
            response.headers.get_all(SERVER_TIMING).iter().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(all, ["db;dur=53", "piko-node;dur=0.001, piko-queue;dur=0.001, piko-upstream;dur=0.001"]);
    }
}
