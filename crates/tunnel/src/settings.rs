//! The runtime settings of a tunnel, and the h2 builders derived from them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use piko_net::multiplexed::{self, ShortQueue};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;

use crate::byte_counters::ByteCounters;
use crate::replay_budget::ReplayBudget;
use crate::{TunnelConfig, limits};

/// The flow control and liveness settings of a tunnel. Each end uses its own values; they need not match.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The maximum HTTP/2 window of one stream, in bytes. The window grows with the measured round-trip time, and caps
    /// one stream at window / round-trip time.
    pub stream_window: u32,
    /// The budget for the unread data of all streams on one tunnel, in bytes.
    pub connection_window: u32,
    /// How long a stream's buffered data may go unread. With `None`, streams are evicted only when over budget.
    pub stall_timeout: Option<Duration>,
    /// How often a PING is sent on a tunnel.
    pub ping_interval: Duration,
    /// A tunnel is suspended if a PING is outstanding and no data moves for this long.
    pub ping_timeout: Duration,
    /// A suspended tunnel is closed after this much silence.
    pub session_timeout: Duration,
    /// Whether an agent's tunnels may be resumed.
    pub resume: bool,
    /// The budget for the replay buffers of all tunnels that share these settings.
    pub replay: Arc<ReplayBudget>,
    /// The value of `tunnel.congestion_control`.
    pub congestion_control: Arc<str>,
    /// Whether [`Settings::tune`] has seen a connection that sends with BBR. The system may refuse that algorithm.
    pub uses_bbr: Arc<AtomicBool>,
    /// The number of stalled streams evicted on all tunnels that share these settings.
    pub stalled: Arc<AtomicU64>,
    /// The bytes of all tunnels that share these settings.
    pub moved: Arc<ByteCounters>,
}

impl From<&TunnelConfig> for Settings {
    fn from(config: &TunnelConfig) -> Self {
        Settings {
            // Validation keeps both below 2^31.
            stream_window: config.stream_window.0 as u32,
            connection_window: config.connection_window.0 as u32,
            stall_timeout: config.stall_timeout.limit(),
            ping_interval: config.ping_interval.into(),
            ping_timeout: config.ping_timeout.into(),
            session_timeout: config.session_timeout.into(),
            resume: config.resume && !config.session_timeout.get().is_zero(),
            replay: Arc::default(),
            congestion_control: config.congestion_control.as_str().into(),
            uses_bbr: Arc::default(),
            stalled: Arc::default(),
            moved: Arc::default(),
        }
    }
}

impl Settings {
    /// Prepares a connection for carrying a session. `socket` finds the TCP connection below `io`.
    pub fn tune<I: AsyncWrite + Unpin>(&self, io: I, socket: fn(&I) -> Option<&TcpStream>) -> ShortQueue<I> {
        if let Some(socket) = socket(&io) {
            multiplexed::set_congestion_control(socket, &self.congestion_control);
            if multiplexed::congestion_control(socket).is_some_and(|name| name.starts_with("bbr")) {
                self.uses_bbr.store(true, Relaxed);
            }
            multiplexed::outlast(socket, self.max_outage());
        }
        ShortQueue::new(io, socket)
    }

    /// Returns the longest outage after which a session may still be open, with a margin. The layers below it must not
    /// end sooner.
    pub fn max_outage(&self) -> Duration {
        self.ping_interval + self.ping_timeout + self.session_timeout + Duration::from_secs(45)
    }

    /// Returns the maximum stream window, capped at a quarter of the tunnel's budget.
    pub(crate) fn max_window(&self) -> u32 {
        self.stream_window.min(self.connection_window / 4).max(limits::MIN_STREAM_WINDOW)
    }

    /// Configures the h2 client that a node runs on a tunnel or peer link.
    ///
    /// A node resets a stream whenever a client disconnects, and response frames already in flight still arrive. Once
    /// h2 has forgotten the stream, it counts each such frame as a local error and closes the tunnel after 1,024. So it
    /// remembers more streams here, and the error limit is disabled.
    pub(crate) fn client(&self) -> h2::client::Builder {
        let mut builder = h2::client::Builder::new();
        builder
            .enable_push(false)
            .max_concurrent_streams(0)
            // This limit applies until the peer's SETTINGS arrive.
            .initial_max_send_streams(limits::MAX_STREAMS as usize)
            .max_concurrent_reset_streams(limits::MAX_REMEMBERED_RESETS)
            .max_local_error_reset_streams(None)
            .initial_window_size(limits::START_WINDOW.min(self.max_window()))
            .initial_connection_window_size(limits::CONNECTION_WINDOW)
            .max_frame_size(limits::MAX_FRAME)
            .max_header_list_size(limits::MAX_HEADER_LIST)
            .max_send_buffer_size(limits::MAX_SEND_BUFFER)
            .data_frame_budget(limits::MAX_SMALL_FRAMES);
        builder
    }

    /// Configures the h2 server that an agent, or a node's peer port, runs on a tunnel.
    ///
    /// The peer is a node, which resets a stream whenever a client disconnects. The rapid-reset protection meant for
    /// browsers would let a few such clients close the whole tunnel, so it is disabled.
    pub(crate) fn server(&self) -> h2::server::Builder {
        let mut builder = h2::server::Builder::new();
        builder
            .max_concurrent_streams(limits::MAX_STREAMS)
            .max_pending_accept_reset_streams(limits::MAX_PENDING_RESETS)
            .max_concurrent_reset_streams(limits::MAX_REMEMBERED_RESETS)
            .max_local_error_reset_streams(None)
            .initial_window_size(limits::START_WINDOW.min(self.max_window()))
            .initial_connection_window_size(limits::CONNECTION_WINDOW)
            .max_frame_size(limits::MAX_FRAME)
            .max_header_list_size(limits::MAX_HEADER_LIST)
            .max_send_buffer_size(limits::MAX_SEND_BUFFER)
            .data_frame_budget(limits::MAX_SMALL_FRAMES);
        builder
    }
}
