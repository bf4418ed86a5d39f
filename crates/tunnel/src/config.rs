//! The `tunnel` configuration section, shared by node and agent.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use piko_units::{ByteSize, HumanDuration, Invalid};

use crate::limits::DEFAULT_PING_INTERVAL;

/// Valid window sizes, in bytes. The maximum is 2^31-1 (RFC 9113, section 6.9.1); below 64 KiB, a full frame does not
/// fit.
const WINDOW: RangeInclusive<u64> = 64 << 10..=(1 << 31) - 1;
/// The longest name of a congestion control algorithm on Linux.
const MAX_ALGORITHM: usize = 15;

/// Flow control and liveness of tunnels and peer links. Each end uses its own values; they need not match.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TunnelConfig {
    /// Maximum HTTP/2 window of one stream. The window starts at 256KiB and grows with the measured
    /// round-trip time. It caps one transfer at window / round-trip time (8MiB: 640 Mbit/s over 100 ms).
    pub stream_window: ByteSize,
    /// Memory budget for the unread data of all streams on one tunnel. Windows shrink as it fills up.
    /// Above it, the streams that have buffered the most data for the longest time are reset.
    pub connection_window: ByteSize,
    /// A stream is reset if its buffered data is not read for this long. Idle streams are not affected.
    /// TCP connections and WebSockets get ten times as long. 0: no limit.
    pub stall_timeout: HumanDuration,
    /// Interval between keepalive PINGs. A node adopts an agent's longer one, up to 10m, unless its own is
    /// below the default.
    pub ping_interval: HumanDuration,
    /// A tunnel is suspended if a PING is outstanding and no data moves for this long: it gets no new
    /// requests, and its agent dials a replacement.
    pub ping_timeout: HumanDuration,
    /// A suspended tunnel keeps its open streams until it has been silent for this long. 0: close it at once.
    pub session_timeout: HumanDuration,
    /// Continue a tunnel's open streams on a new connection if its own breaks. Both ends must enable it. Each keeps
    /// up to `connection_window` of sent data until it is acknowledged.
    pub resume: bool,
    /// TCP congestion control for what this end sends, on Linux: `auto` (BBR if the kernel allows it),
    /// `system`, or the name of an algorithm.
    pub congestion_control: String,
}

impl Default for TunnelConfig {
    fn default() -> Self {
        TunnelConfig {
            stream_window: ByteSize(8 << 20),
            connection_window: ByteSize(32 << 20),
            stall_timeout: HumanDuration::secs(300),
            ping_interval: HumanDuration::secs(DEFAULT_PING_INTERVAL.as_secs()),
            ping_timeout: HumanDuration::secs(5),
            session_timeout: HumanDuration::secs(120),
            resume: true,
            congestion_control: "auto".into(),
        }
    }
}

impl TunnelConfig {
    /// Validates the `tunnel` section.
    ///
    /// # Errors
    /// Returns the invalid key and its allowed range.
    pub fn validate(&self) -> Result<(), Invalid> {
        for (key, size) in [
            ("tunnel.stream_window", self.stream_window),
            ("tunnel.connection_window", self.connection_window),
        ] {
            if !WINDOW.contains(&size.0) {
                return Err(Invalid::new(key, "must be from 64KiB to 2147483647"));
            }
        }
        for (key, time) in
            [("tunnel.ping_interval", self.ping_interval), ("tunnel.ping_timeout", self.ping_timeout)]
        {
            if time.get().is_zero() {
                return Err(Invalid::new(key, "must be more than 0"));
            }
        }
        if self.session_timeout.get() > HumanDuration::secs(24 * 3600).get() {
            return Err(Invalid::new("tunnel.session_timeout", "must be at most 24h"));
        }
        let name = self.congestion_control.as_bytes();
        if !(1..=MAX_ALGORITHM).contains(&name.len())
            || !name.iter().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        {
            let expected = "must be auto, system, or an algorithm in lowercase, such as bbr or cubic";
            return Err(Invalid::new("tunnel.congestion_control", expected));
        }
        Ok(())
    }
}
