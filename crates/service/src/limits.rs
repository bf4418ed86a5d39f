//! Limits and timeouts between the agent and its services, including overrides of h2's and rustls's defaults.
//!
//! Some defaults are left unchanged: rustls bounds its buffers (64 KiB of plaintext) and handshake messages (64 KiB),
//! and the HTTP/2 header table stays at its default size (RFC 9113, section 6.5.2: 4 KiB). Client WebSockets are
//! forwarded as bytes, so their messages have no size limit.

use std::time::Duration;

use piko_tunnel::limits::{MAX_FRAME, MAX_MESSAGE_HEADERS, MAX_STREAMS};

/// The time allowed to connect, including TLS. TCP's own limit is two minutes, and a listener's `timeout` may be longer
/// or disabled.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a connection attempt to a destination counts as stalled. Linux resends a lost SYN after a
/// second.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// The maximum number of stalled attempts per destination. Each holds one of the endpoint's permits at a node, which
/// other destinations need.
pub(crate) const MAX_STALLED_PER_DESTINATION: usize = 32;
/// The maximum number of stalled attempts per listener, as in a scan of addresses that do not respond.
pub(crate) const MAX_STALLED_PER_LISTENER: usize = 256;
/// The maximum number of attempts per listener that wait for a slow DNS lookup. A pool that fills up waits for one
/// lookup many times.
pub(crate) const MAX_AWAITING_DNS: usize = 512;
/// The maximum number of concurrent streams across all tunnels and lanes. A reset stream counts until its task ends, so
/// a node that rapidly opens and resets streams cannot exhaust memory.
pub const MAX_ACTIVE_STREAMS: usize = 2 * MAX_STREAMS as usize;
/// The maximum number of headers per response. It covers as many as fit in [`MAX_MESSAGE_HEADERS`] at the minimum of 33
/// bytes each, so that size is the effective limit.
pub const MAX_HEADERS: usize = MAX_MESSAGE_HEADERS / 32;
/// The maximum size of a response head, and of body data read at once, in bytes. A download to a slow client holds one
/// such buffer beyond its send queue, so this is half a tunnel's largest frame.
pub(crate) const MAX_BUFFER: usize = MAX_FRAME as usize / 2;
const _: () = assert!(MAX_BUFFER > MAX_MESSAGE_HEADERS);
/// The stream window for an HTTP/2 service, in bytes. hyper's default is 2 MiB; this is enough to keep the tunnel's
/// window filled.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;
/// The connection window for an HTTP/2 service. It is the protocol's maximum, so that unread responses do not block
/// others. The stream windows bound memory.
pub(crate) const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// The number of concurrent streams to an HTTP/2 service before its SETTINGS arrive, which is the minimum that RFC 9113
/// (section 6.5.2) recommends. h2 would otherwise open any number and have some refused.
pub(crate) const INITIAL_MAX_STREAMS: usize = 100;
/// The silence after which an HTTP/2 service with requests in flight is sent a PING. h2 sends none by itself, so a dead
/// connection would take every new request until TCP gives up, about 15 minutes later.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(20);
/// The interval between further PINGs during the same silence. gRPC servers treat more as abuse (see
/// `client/keepalive.rs`).
pub(crate) const SLOW_PING_INTERVAL: Duration = Duration::from_secs(305);
/// How long to wait for a PING acknowledgment.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a service may take to read the rest of a request after it has responded.
pub(crate) const UPLOAD_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one direction of a WebSocket may outlive the other, for the closing handshake (RFC 6455, section 7).
pub(crate) const LINGER: Duration = Duration::from_secs(10);
/// The default time that an idle connection is kept. It is less than the 2 s of gunicorn, the shortest among common
/// servers.
pub const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The default maximum of idle connections per service.
pub const MAX_IDLE: u16 = 512;
/// The margin that is subtracted from a service's announced idle timeout, because its timer starts before the agent's.
pub(crate) const IDLE_MARGIN: Duration = Duration::from_secs(1);
/// How long a non-retryable request waits to see whether an idle connection closes, unless the service is known to keep
/// connections open. Some services close within milliseconds of each response without announcing it.
pub(crate) const IDLE_CLOSE_WAIT: Duration = Duration::from_millis(50);
/// The idle timeout of a pinned (authenticated) connection, which is long enough to read a page. The node does not
/// report when a client leaves, and the service challenges again if the connection is lost.
pub(crate) const PINNED_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
