//! Concurrency limits: `proxy.limits`.

use piko_tunnel::limits::MAX_REQUESTS;
use piko_units::{HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Concurrency limits. Excess requests queue briefly, then receive 503.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Maximum in-flight client requests on this node, across all endpoints. WebSockets, TCP connections, event streams
    /// and gRPC calls count only until they are established, the last two for at most a minute, or for
    /// `proxy.timeout` if that is set. 0: no limit.
    pub in_flight: u32,
    /// Maximum in-flight requests per endpoint (or wildcard listener), so that a slow service cannot starve others.
    /// Override it with `proxy.endpoints.NAME.in_flight`. 0: no limit.
    pub per_endpoint: u32,
    /// Maximum in-flight requests per tunnel, including open WebSockets and TCP connections. At the limit another
    /// upstream is chosen; if there is none, requests receive 503 immediately. At most 9,000, because a tunnel carries
    /// 10,000 HTTP/2 streams. 0 means 9,000.
    pub per_tunnel: u32,
    /// Maximum requests queued at each of `in_flight` and `per_endpoint`, in FIFO order for each tenant. Further
    /// requests receive 503 immediately. 0: no queue.
    pub queue: u32,
    /// How long a request may queue before it receives 503.
    pub queue_timeout: HumanDuration,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        LimitsConfig {
            // Four saturated endpoints.
            in_flight: 16_384,
            // More than a typical service has in flight, and equal to the benchmarks' highest concurrency.
            per_endpoint: 4_096,
            // Two saturated endpoints. Two such tunnels stay below an agent's own limit of 20,000.
            per_tunnel: 8_192,
            // A quarter of `per_endpoint`: absorbs a burst but not sustained overload.
            queue: 1_024,
            // Longer than a burst, and shorter than most clients wait before they retry.
            queue_timeout: HumanDuration::secs(1),
        }
    }
}

impl LimitsConfig {
    pub(super) fn validate(&self) -> Result<(), Invalid> {
        if self.queue > 0 && self.queue_timeout.get().is_zero() {
            let message = "must be more than 0; set proxy.limits.queue: 0 to disable queueing";
            return Err(Invalid::new("proxy.limits.queue_timeout", message));
        }
        if self.per_tunnel > MAX_REQUESTS {
            let message = format!("must be at most {MAX_REQUESTS}, the capacity of a tunnel");
            return Err(Invalid::new("proxy.limits.per_tunnel", message));
        }
        Ok(())
    }

    /// The effective in-flight limit per tunnel.
    pub(crate) fn on_tunnel(&self) -> u32 {
        if self.per_tunnel == 0 { MAX_REQUESTS } else { self.per_tunnel }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn queue_requires_a_timeout() {
        LimitsConfig::default().validate().unwrap();
        let timeless = LimitsConfig { queue_timeout: HumanDuration::secs(0), ..LimitsConfig::default() };
        assert_eq!(timeless.validate().unwrap_err().key, "proxy.limits.queue_timeout");
        LimitsConfig { queue: 0, ..timeless }.validate().unwrap();
    }

    #[test]
    fn tunnel_limit_is_always_finite() {
        let config = |per_tunnel| LimitsConfig { per_tunnel, ..LimitsConfig::default() };
        assert_eq!((config(7).on_tunnel(), config(0).on_tunnel()), (7, MAX_REQUESTS));
        config(MAX_REQUESTS).validate().unwrap();
        assert_eq!(config(MAX_REQUESTS + 1).validate().unwrap_err().key, "proxy.limits.per_tunnel");
    }
}
