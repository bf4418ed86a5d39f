//! Limits on the memory and time that a tunnel's peer can consume, with their reasons.

use std::time::Duration;

/// The maximum size of a control message, in bytes. It is far more than an endpoint name and an error message need.
pub const MAX_CONTROL_LINE: usize = 64 << 10;
/// The maximum number of listeners per tunnel. It is far above any realistic agent, and far below what would strain a
/// node.
pub const MAX_LISTENERS: usize = 10_000;
/// The maximum header list size, in bytes. h2 closes the *connection* when a header block exceeds four times this
/// limit, so nodes reject oversized requests (431) and agents oversized responses (502) before they enter a tunnel.
pub const MAX_HEADER_LIST: u32 = 256 << 10;
/// The maximum header size of a message that a node or agent forwards, in bytes. It leaves headroom under
/// [`MAX_HEADER_LIST`].
pub const MAX_MESSAGE_HEADERS: usize = 128 << 10;
/// The maximum accepted HTTP/2 frame size, in bytes. Each frame costs a write and two reads, so fast links need large
/// frames. Linux sends slightly less than 64 KiB at a time, so 512 KiB would leave a few bytes to be sent alone. Links
/// below 2 Gbit/s get smaller frames: see `flow/frame_size.rs`.
pub const MAX_FRAME: u32 = 508 << 10;
/// The bytes that a stream may queue in h2 before its sender blocks: one frame being written and one waiting. It is
/// small because on a stalled tunnel every upload buffers this much, if its window allows.
pub const MAX_SEND_BUFFER: usize = 2 * MAX_FRAME as usize;
/// The bytes buffered while the socket is full, so that h2 keeps reading (see `io/write_buffer.rs`). Each control frame
/// (PING, SETTINGS, their acknowledgments, GOAWAY) may wait behind one DATA frame. Beyond this limit, reading stops
/// until the peer reads.
pub const MAX_OVERFLOW: usize = 8 * MAX_FRAME as usize;
/// The connection window, in bytes: the HTTP/2 maximum (RFC 9113, section 6.9.1), so that it is never the bottleneck.
/// `tunnel.connection_window` bounds the buffered data instead (see `flow/windows.rs`).
pub const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// The initial stream window, in bytes. It is enough within a data center, and twenty of them still use little memory.
pub const START_WINDOW: u32 = 256 << 10;
/// The minimum stream window when the tunnel's budget is nearly exhausted, in bytes. One frame still fits.
pub const MIN_STREAM_WINDOW: u32 = 16 << 10;
/// A stream whose buffered data has not been read for this long is stalled, and may be evicted when the tunnel is over
/// budget. Readers on even the slowest links consume a frame more often.
pub const STALLED_AFTER: Duration = Duration::from_secs(5);
/// A stream that was read within this time counts toward the budget split even if it buffers nothing. If all readers
/// stop at once, their windows fill before they can shrink.
pub const ACTIVE_WITHIN: Duration = Duration::from_secs(1);
/// The multiplier applied to `tunnel.stall_timeout` and `proxy.http.write_timeout` for byte streams (TCP, WebSocket). A
/// user may be paused in a pager, and no higher protocol retransmits lost data.
pub const BYTE_STREAM_TIMEOUT_FACTOR: u32 = 10;
/// The budget for the overhead of small DATA frames buffered in h2, in bytes (h2 counts 256 minus the frame's length).
/// Beyond it, h2 closes the tunnel. Its default is half the connection window, which would be 1 GiB. About 260,000
/// single-byte frames (2.6 MB on the wire) reach this limit; [`GATHER_AFTER`] is far lower, so no sender can.
pub const MAX_SMALL_FRAMES: usize = 64 << 20;
/// Buffered frames below this size, in bytes, are merged with their neighbors, so an unread stream holds at most its
/// window however small its frames are. Copying larger frames would save nothing.
pub const SMALL_FRAME: usize = 1 << 10;
/// The size at which merged frames become a separate chunk, in bytes, so that a growing buffer is not copied
/// repeatedly.
pub const MERGED_CHUNK: usize = 16 << 10;
/// The bytes received between two passes that merge small frames. They hold at most about 52,000 single-byte frames,
/// plus those of one poll of the connection. A pass also waits for [`GATHER_EVERY`].
pub const GATHER_AFTER: u64 = 512 << 10;
/// The minimum time between merge passes. A pass visits every stream, and [`GATHER_AFTER`] alone would cause thousands
/// per second on a busy tunnel. h2 reads far less than a quarter of [`MAX_SMALL_FRAMES`] in this time.
pub const GATHER_EVERY: Duration = Duration::from_millis(10);
/// The maximum concurrent streams per tunnel.
pub const MAX_STREAMS: u32 = 10_000;
/// The maximum concurrent requests that a node sends on one tunnel. h2 queues streams beyond [`MAX_STREAMS`] silently
/// and indefinitely. The 10% margin covers the control stream, node queries, and requests that race for the last slot.
pub const MAX_REQUESTS: u32 = MAX_STREAMS / 10 * 9;
/// The maximum streams reset before they were accepted. A node resets a stream whenever a client disconnects, and all
/// clients may disconnect at once.
pub const MAX_PENDING_RESETS: usize = MAX_STREAMS as usize;
/// The number of reset streams to remember, so that frames still in flight are not treated as errors.
pub const MAX_REMEMBERED_RESETS: usize = 1_000;
/// The timeout for the handshake, from the first byte until the control stream is open.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a handshake's request head, in bytes.
pub const MAX_HANDSHAKE_HEAD: usize = 32 << 10;
/// The timeout for writing one control message. A peer that does not read for this long is considered dead.
pub const CONTROL_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum lanes per bundle. Each costs a node about 25 KiB, and even the largest machines gain nothing from more.
pub const MAX_LANES: usize = 16;
/// The number of requests in flight above which additional lanes are worth their cost.
pub const BUSY: usize = 8;
/// The delay before resetting a stream whose body failed, so that queued data is sent first: h2 drops it on reset. The
/// connection's task writes it on its next poll.
pub const FLUSH_DELAY: Duration = Duration::from_millis(20);
/// The maximum informational (1xx) responses forwarded before the final one. They are not flow-controlled and each
/// restarts the response timeout, so an endless series would hold a request forever. One or two are typical.
pub const MAX_INFORMATIONAL: usize = 16;
/// The default of `tunnel.ping_interval`.
pub const DEFAULT_PING_INTERVAL: Duration = Duration::from_secs(10);
/// The longest PING interval that a node adopts from an agent. An idle tunnel that has died is kept this long.
pub const MAX_PING_INTERVAL: Duration = Duration::from_secs(600);
/// The bytes after which one direction of a stream counts as a transfer, which is paced and may move to a bulk lane.
pub const TRANSFER: u32 = 64 << 10;
/// The maximum bulk lanes per tunnel or peer link. With CUBIC, eight connections fill 10 Mbit/s at 60 ms and 2 % loss.
pub const MAX_BULK_LANES: usize = 8;
/// The maximum moves of one transfer. It takes up to four to get from the tunnel to the last of [`MAX_BULK_LANES`], and
/// each move keeps a little state until the transfer ends.
pub const MAX_MOVES: usize = 8;
/// The budget for all replay buffers of a node or agent, in bytes. `tunnel.connection_window` limits each buffer, and a
/// full one blocks its sender.
pub const REPLAY_BUDGET: usize = 512 << 20;
/// The bytes that a replay buffer may hold beyond [`REPLAY_BUDGET`], so that every tunnel makes progress.
pub const MIN_REPLAY: usize = 64 << 10;
/// The total size of all replay buffers above which they copy every chunk, in bytes. A reference keeps its whole read
/// buffer alive, which the budget does not count.
pub const MAX_SHARED_REPLAY: usize = 16 << 20;
/// The number of received bytes whose acknowledgment is worth a write of its own.
pub const ACK_AFTER: u64 = 1 << 20;
/// The number of received bytes that are acknowledged along with other data. An idle tunnel's replay buffer stays near
/// this size.
pub const ACK_WITH_DATA_AFTER: u64 = 64;
/// How long a node keeps a parked connection. It stays below [`HANDSHAKE_TIMEOUT`], which still applies.
pub const PARK_TIMEOUT: Duration = Duration::from_secs(8);
