//! Limits on the memory and time that a Go agent can consume, with their reasons.

use std::time::Duration;

/// The window of a new stream in each direction, in bytes. The protocol fixes it, and the node never grants more.
pub(crate) const WINDOW: u32 = 256 << 10;
/// The window that is granted while the unread data of all streams exceeds `tunnel.connection_window`, in bytes.
pub(crate) const REDUCED_WINDOW: u32 = 32 << 10;
/// The interval between checks for stalled streams while the unread data exceeds `tunnel.connection_window`.
pub(crate) const EVICTION_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes that a stream may queue before its writer waits. Streams take turns, so this is also the largest frame.
pub(crate) const MAX_UNSENT: usize = 32 << 10;
/// The bytes after which no more frames are added to a WebSocket message. Control frames wait behind one such message.
pub(crate) const MAX_BATCH: usize = 64 << 10;
/// The bytes of control frames that may wait for the socket, which are enough to open and close every stream twice.
pub(crate) const MAX_CONTROL_QUEUE: usize = 512 << 10;
/// The maximum streams that the agent has not accepted yet. Go's backlog has this size, and it resets any more.
pub(crate) const MAX_UNACKNOWLEDGED: usize = 256;
/// How long a new stream waits for room in the agent's backlog before its request is refused.
pub(crate) const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new stream waits to be accepted. Until then nothing is sent, so a refusal is safe to retry. After that
/// it is used anyway, like a TCP connection in a backlog: a program may dial itself before it calls `Accept`.
pub(crate) const ACCEPT_WAIT: Duration = Duration::from_millis(500);
/// How long a write waits for window after the agent's FIN. Go has no frame for "stopped reading": `Close` sends FIN,
/// and the reset follows only after five minutes.
pub(crate) const WINDOW_WAIT_AFTER_FIN: Duration = Duration::from_secs(2);
/// The maximum pings and agent-opened streams per second. Go sends a ping every 30 s and opens no streams.
pub(crate) const MAX_UNSOLICITED: u32 = 100;
/// The silence after sent data that causes an early ping, so that requests do not wait long on a dead agent.
pub(crate) const PING_AFTER: Duration = Duration::from_secs(1);
/// The bytes read before the connection yields to the other tasks on its thread.
pub(crate) const READ_BUDGET: usize = 256 << 10;
/// The least that one read takes from [`READ_BUDGET`], since tiny messages cost more than their bytes.
pub(crate) const MIN_READ_COST: usize = 1 << 10;
/// How long streams may take to deliver their last data once the node has finished with them.
pub(crate) const LINGER: Duration = Duration::from_secs(5);
/// How long the final frames may take to be written, and how long an agent that sent GoAway has to close first.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
