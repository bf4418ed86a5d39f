//! Every limit and wait between agent and services, with its reason: those of ours, and those of hyper, h2 and rustls
//! that would hold otherwise.
//!
//! Left as they are, since they fit: rustls bounds its own buffers (64 KiB of plaintext) and handshake messages (64 KiB);
//! 16 KiB are read of an HTTP/2 frame's header table (RFC 9113, 6.5.2: 4 KiB). WebSockets of clients are bytes here: no
//! limit on messages.

use std::time::Duration;

use piko_tunnel::limits::{MAX_FRAME, MAX_MESSAGE_HEADERS, MAX_STREAMS};

/// A new connection, TLS included. TCP's own limit is two minutes; a listener's `timeout` may be longer, or none.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Streams served at once, over all tunnels and lanes. Those that a node resets count until their tasks have
/// noticed, so a node that opens and resets without end cannot fill the memory.
pub(crate) const MAX_ACTIVE_STREAMS: usize = 2 * MAX_STREAMS as usize;
/// Header fields of one response: as many as fit into [`MAX_MESSAGE_HEADERS`] at 33 bytes for the smallest, so
/// that bytes are the limit. hyper's own is 100, which pages with many cookies and links pass. Only a service that has
/// sent more gets this: hyper clears a place for each further field before every response, which takes an eighth of an
/// agent's time.
pub(crate) const MAX_HEADERS: usize = MAX_MESSAGE_HEADERS / 32;
/// A response head, and what is read or queued at once of a body, bytes. Each download to a slow client holds some two such
/// buffers, so it is half of a tunnel's largest frame. hyper's own is 400 KiB.
pub(crate) const MAX_BUFFER: usize = MAX_FRAME as usize / 2;
const _: () = assert!(MAX_BUFFER > MAX_MESSAGE_HEADERS);
/// What one response of an HTTP/2 service may have on the way, bytes. hyper's own is 2 MiB; with the tunnel's window
/// behind it, this much fills it again in time.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;
/// HTTP/2's largest: responses that nobody reads must not hold up the others. Streams are the limit.
pub(crate) const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// Streams on a connection to an HTTP/2 service before it has said how many it takes: what RFC 9113 (section 6.5.2) asks
/// each to take at least. h2 would begin any number, and be refused some.
pub(crate) const INITIAL_MAX_STREAMS: usize = 100;
/// How long an HTTP/2 service with requests under way may be silent before it is asked whether it lives. h2 does not by
/// itself: a connection that died without a word would take every new request until TCP gives up, a quarter of an
/// hour later.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(20);
/// How often the same silence is asked about again: gRPC servers take more as an attack (see `alive.rs`).
pub(crate) const SLOW_PING_INTERVAL: Duration = Duration::from_secs(305);
/// How long its answer may take.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a service may take to read the rest of a request that it has answered already.
pub(crate) const UPLOAD_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one direction of a WebSocket may outlive the other: its closing handshake (RFC 6455, section 7).
pub(crate) const LINGER: Duration = Duration::from_secs(10);
/// How much earlier than announced an idle connection is left: the service's clock started before ours.
pub(crate) const IDLE_MARGIN: Duration = Duration::from_secs(1);
/// How long a request that must not be sent twice waits whether an idle connection is about to close, where the service is
/// not known to keep them. Some close each right behind its answer, within milliseconds, and do not say so.
pub(crate) const IDLE_CLOSE_WAIT: Duration = Duration::from_millis(50);
/// How long a logged in connection waits for its client's next request: long enough to read a page. The node does
/// not tell when a client has gone, and a login that was lost is asked for again by the service.
pub(crate) const PINNED_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
