//! Flood protection and idle detection for HTTP/2 client connections.
//!
//! h2 bounds the cost of each frame and counts resets, but does not limit frames that carry no request. An endless
//! stream of PING, SETTINGS, PRIORITY, WINDOW_UPDATE, empty DATA or unknown frames would keep a core busy (RFC 9113,
//! section 10.5). Here each such frame takes a token from a bucket that requests, body data and time refill. Only the
//! 9-byte frame headers are parsed, in both directions; payloads are skipped.

use std::collections::HashSet;

use tokio::time::Instant;

use crate::stats::Reason;

/// The client connection preface (RFC 9113, section 3.4), which distinguishes HTTP/2 from HTTP/1.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Burst limit for control frames, each of which is only a few bytes. A browser sends about ten at the start, then
/// about one per response.
const CONTROL_BURST: u32 = 1_000;
/// Control frames allowed per second without any traffic, for keepalive PINGs and acknowledgments.
const CONTROL_PER_SECOND: u32 = 20;
/// Control frames credited per request, for its priority, window updates and cancellation.
const REQUEST_CREDIT: u32 = 10;
/// Control frames credited per DATA frame sent: two window updates and a PING that measures the round trip.
const DATA_OUT_CREDIT: u32 = 3;
/// Control frames credited per DATA frame received with at least [`MIN_CREDITED_DATA`] bytes.
const DATA_IN_CREDIT: u32 = 1;
/// Minimum payload of a received DATA frame that earns credit, in bytes.
const MIN_CREDITED_DATA: u32 = 256;
/// Burst limit for requests reset before their response (CVE-2023-44487). A proxy in front of many users resets
/// requests legitimately, but only as fast as they click.
const RESET_BURST: u32 = 1_000;
/// The sustained rate of requests that may be reset before their response.
const RESETS_PER_SECOND: u32 = 100;

const HEADER_LEN: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PROTOCOL_ERROR: u32 = 1;

/// GOAWAY error codes (RFC 9113, section 7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    NoError = 0,
    EnhanceYourCalm = 11,
}

/// Tracks the frames of one connection.
#[derive(Debug)]
pub(crate) struct FrameMonitor {
    inbound: FrameScanner,
    outbound: FrameScanner,
    /// The client's budget of frames that carry no request.
    control: TokenBucket,
    /// The client's budget of requests that it resets before their response is complete.
    resets: TokenBucket,
    /// The number of empty DATA frames that are free. Some clients send one after each message.
    free_empty_frames: u32,
    /// Streams whose response is not complete.
    open: HashSet<u32>,
    /// The highest stream ID that the client has opened, or 0 before its first request.
    last_stream: u32,
    /// When the current incomplete header block started.
    partial_head_since: Option<Instant>,
    /// Whether the last frame of the incomplete header block has yet to start.
    awaits_continuation: bool,
    /// When the client last sent something while no stream was open.
    idle_input_at: Option<Instant>,
}

/// A frame header (RFC 9113, section 4.1).
#[derive(Debug, Clone, Copy)]
struct Frame {
    len: u32,
    kind: u8,
    flags: u8,
    stream: u32,
    /// The next four bytes, if they came with the header. For RST_STREAM, that is the error code.
    next: Option<u32>,
}

/// The token bucket that pays for a client's frame, if any.
#[derive(Clone, Copy)]
enum Cost {
    Free,
    Control,
    Reset,
}

impl FrameMonitor {
    pub(crate) fn new() -> FrameMonitor {
        FrameMonitor {
            // Skip the preface, which precedes the client's first frame.
            inbound: FrameScanner { skip: PREFACE.len() as u32, ..FrameScanner::default() },
            outbound: FrameScanner::default(),
            control: TokenBucket::new(CONTROL_BURST, CONTROL_PER_SECOND),
            resets: TokenBucket::new(RESET_BURST, RESETS_PER_SECOND),
            free_empty_frames: 0,
            open: HashSet::new(),
            last_stream: 0,
            partial_head_since: None,
            awaits_continuation: false,
            idle_input_at: None,
        }
    }

    /// Processes bytes received from the client. Returns the kind of flood if a limit is exceeded.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> Result<(), Reason> {
        // The scanner is taken out, so that its callback can borrow the rest of the monitor.
        let mut inbound = std::mem::take(&mut self.inbound);
        let mut result = Ok(());
        inbound.feed(bytes, |frame| {
            let cost = self.track_inbound(frame);
            if result.is_ok() {
                result = self.charge(cost);
            }
        });
        self.inbound = inbound;

        // END_HEADERS precedes the payload, which a client can withhold.
        let is_partial = self.awaits_continuation
            || matches!(self.inbound.partial_payload(), Some(HEADERS | CONTINUATION));
        if is_partial {
            self.partial_head_since.get_or_insert_with(Instant::now);
        } else {
            self.partial_head_since = None;
        }
        if self.is_idle() {
            self.idle_input_at = Some(Instant::now());
        }
        result
    }

    /// Updates the open streams, the header block and the credits for a client's frame, and returns what it costs.
    fn track_inbound(&mut self, frame: Frame) -> Cost {
        let end_headers = frame.flags & END_HEADERS != 0;
        match frame.kind {
            // Small chunks, such as events and keystrokes, are free but earn no control frames.
            DATA if frame.len > 0 => {
                self.free_empty_frames = CONTROL_BURST.min(self.free_empty_frames + 1);
                if frame.len >= MIN_CREDITED_DATA {
                    self.control.refill(DATA_IN_CREDIT);
                }
                Cost::Free
            }
            DATA if frame.flags & END_STREAM != 0 => Cost::Free,
            DATA if self.free_empty_frames > 0 => {
                self.free_empty_frames -= 1;
                Cost::Free
            }
            HEADERS => {
                self.partial_head_since = None;
                self.awaits_continuation = !end_headers;
                // HEADERS on an existing stream, such as trailers, carry no new request.
                if frame.stream <= self.last_stream {
                    return Cost::Control;
                }
                self.last_stream = frame.stream;
                self.open.insert(frame.stream);
                self.control.refill(REQUEST_CREDIT);
                Cost::Free
            }
            CONTINUATION => {
                self.awaits_continuation &= !end_headers;
                Cost::Control
            }
            RST_STREAM => {
                let was_open = self.open.remove(&frame.stream);
                if was_open { Cost::Reset } else { Cost::Control }
            }
            _ => Cost::Control,
        }
    }

    /// Takes a token for a frame. Returns the kind of flood if its bucket is empty.
    fn charge(&mut self, cost: Cost) -> Result<(), Reason> {
        let (bucket, flood) = match cost {
            Cost::Free => return Ok(()),
            Cost::Control => (&mut self.control, Reason::ControlFlood),
            Cost::Reset => (&mut self.resets, Reason::ResetFlood),
        };
        let has_token = bucket.take();
        if has_token { Ok(()) } else { Err(flood) }
    }

    /// Processes bytes sent to the client. Returns whether they refuse a malformed request, which h2 does not report.
    pub(crate) fn wrote(&mut self, bytes: &[u8]) -> bool {
        let mut is_refusal = false;
        let FrameMonitor { outbound, control, resets, open, .. } = self;
        outbound.feed(bytes, |frame| {
            match frame.kind {
                DATA if frame.len > 0 => control.refill(DATA_OUT_CREDIT),
                // A response refunds one reset: the attack relies on resetting requests before their response.
                HEADERS => resets.refill(1),
                RST_STREAM => is_refusal |= frame.next == Some(PROTOCOL_ERROR),
                _ => {}
            }
            let ends = matches!(frame.kind, DATA | HEADERS) && frame.flags & END_STREAM != 0;
            if ends || frame.kind == RST_STREAM {
                open.remove(&frame.stream);
            }
        });
        is_refusal
    }

    /// Whether the client has sent any request.
    pub(crate) fn has_request(&self) -> bool {
        self.last_stream > 0
    }

    /// Whether no request is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// When the client last sent something while no stream was open, such as credit for a response that it still reads.
    pub(crate) fn idle_input_at(&self) -> Option<Instant> {
        self.idle_input_at
    }

    /// When the current incomplete header block started, or `None` if there is none.
    pub(crate) fn partial_head_since(&self) -> Option<Instant> {
        self.partial_head_since
    }

    /// Encodes a GOAWAY frame. Returns `None` if another frame is partly written, since it cannot be sent then.
    pub(crate) fn goaway(&self, code: Code, debug_data: &str) -> Option<Vec<u8>> {
        if !self.outbound.at_boundary() {
            return None;
        }
        let len = 8 + debug_data.len() as u32;
        let mut frame = Vec::with_capacity(HEADER_LEN + len as usize);
        frame.extend_from_slice(&len.to_be_bytes()[1..]);
        // GOAWAY, no flags, stream 0 (RFC 9113, section 6.8).
        frame.extend_from_slice(&[7, 0, 0, 0, 0, 0]);
        frame.extend_from_slice(&self.last_stream.to_be_bytes());
        frame.extend_from_slice(&(code as u32).to_be_bytes());
        frame.extend_from_slice(debug_data.as_bytes());
        Some(frame)
    }
}

/// Finds frame headers in a byte stream, across chunk boundaries.
#[derive(Debug, Default)]
struct FrameScanner {
    /// Remaining bytes of the current payload.
    skip: u32,
    header: [u8; HEADER_LEN],
    /// The number of bytes of `header` that have arrived.
    have: usize,
}

impl FrameScanner {
    /// Scans the next bytes of the stream, and calls `on_frame` for each header that they complete.
    fn feed(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(Frame)) {
        while !bytes.is_empty() {
            if self.skip > 0 {
                let skipped = bytes.len().min(self.skip as usize);
                self.skip -= skipped as u32;
                bytes = &bytes[skipped..];
                continue;
            }

            let taken = bytes.len().min(HEADER_LEN - self.have);
            self.header[self.have..self.have + taken].copy_from_slice(&bytes[..taken]);
            self.have += taken;
            bytes = &bytes[taken..];
            if self.have == HEADER_LEN {
                let [l0, l1, l2, kind, flags, s0, s1, s2, s3] = self.header;
                let len = u32::from_be_bytes([0, l0, l1, l2]);
                self.have = 0;
                self.skip = len;
                let next = bytes.first_chunk().copied().map(u32::from_be_bytes);
                let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
                on_frame(Frame { next, len, kind, flags, stream });
            }
        }
    }

    /// The type of the frame whose payload is incomplete.
    fn partial_payload(&self) -> Option<u8> {
        (self.skip > 0).then_some(self.header[3])
    }

    fn at_boundary(&self) -> bool {
        self.skip == 0 && self.have == 0
    }
}

/// A token bucket, refilled by time and by explicit credits.
#[derive(Debug)]
struct TokenBucket {
    left: u32,
    max: u32,
    per_second: u32,
    /// When tokens were last added for the time that has passed.
    filled: Instant,
}

impl TokenBucket {
    fn new(max: u32, per_second: u32) -> TokenBucket {
        TokenBucket { left: max, max, per_second, filled: Instant::now() }
    }

    fn refill(&mut self, earned: u32) {
        self.left = self.left.saturating_add(earned).min(self.max);
    }

    /// Takes one token, if available. Reads the clock only when the bucket is empty.
    fn take(&mut self) -> bool {
        if self.left == 0 {
            let now = Instant::now();
            let earned = now.duration_since(self.filled).as_millis() * u128::from(self.per_second) / 1000;
            // Leave `filled` unchanged so that fractional tokens accumulate.
            if earned == 0 {
                return false;
            }
            self.filled = now;
            self.refill(u32::try_from(earned).unwrap_or(u32::MAX));
        }
        self.left -= 1;
        true
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::Duration;

    use piko_test_support::http2::{PING, frame};

    use super::*;

    fn begun() -> FrameMonitor {
        let mut monitor = FrameMonitor::new();
        monitor.read(PREFACE).unwrap();
        monitor.read(&frame(4, 0, 0, &[])).unwrap();
        monitor
    }

    fn first_rejected(monitor: &mut FrameMonitor, frame: &[u8]) -> Option<(usize, Reason)> {
        (0..100_000).find_map(|n| monitor.read(frame).err().map(|reason| (n, reason)))
    }

    #[tokio::test(start_paused = true)]
    async fn floods_of_every_control_frame_are_rejected() {
        for kind in [2, 4, PING, 8, 0x10, 0xfe] {
            let rejected = first_rejected(&mut begun(), &frame(kind, 0, 0, &[0; 8]));
            assert_eq!(
                rejected,
                Some((CONTROL_BURST as usize - 1, Reason::ControlFlood)),
                "frame type {kind}"
            );
        }
        let mut monitor = begun();
        monitor.read(&frame(HEADERS, END_HEADERS, 1, b"x")).unwrap();
        let (n, reason) = first_rejected(&mut monitor, &frame(DATA, 0, 1, &[])).unwrap();
        assert!(n <= CONTROL_BURST as usize && reason == Reason::ControlFlood, "empty DATA");
    }

    #[tokio::test(start_paused = true)]
    async fn one_empty_frame_is_free_after_each_with_data() {
        let mut monitor = begun();
        monitor.read(&frame(HEADERS, END_HEADERS, 1, b"x")).unwrap();
        let message = frame(DATA, 0, 1, b"small");
        let empty = frame(DATA, 0, 1, &[]);
        for _ in 0..10 * CONTROL_BURST {
            monitor.read(&[&message[..], &empty].concat()).unwrap();
        }
        let flood = first_rejected(&mut monitor, &[&message[..], &empty, &empty].concat());
        assert_eq!(flood.map(|(_, reason)| reason), Some(Reason::ControlFlood));
    }

    #[tokio::test(start_paused = true)]
    async fn traffic_and_time_refill_the_control_budget() {
        let mut monitor = begun();
        for n in 0..10_000u32 {
            monitor.read(&frame(HEADERS, END_HEADERS | END_STREAM, 2 * n + 1, b"x")).unwrap();
            for _ in 0..5 {
                monitor.read(&frame(8, 0, 0, &[0; 4])).unwrap();
            }
            monitor.wrote(&frame(HEADERS, END_HEADERS | END_STREAM, 2 * n + 1, b"x"));
        }
        // A large download: two window updates for each DATA frame.
        for _ in 0..10_000 {
            monitor.wrote(&frame(DATA, 0, 20_001, &[0; 64]));
            monitor.read(&frame(8, 0, 0, &[0; 4])).unwrap();
            monitor.read(&frame(8, 0, 20_001, &[0; 4])).unwrap();
        }
        let mut slow = begun();
        for _ in 0..10_000 {
            tokio::time::advance(Duration::from_millis(100)).await;
            slow.read(&frame(PING, 0, 0, &[0; 8])).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rapid_resets_are_rejected_and_resets_after_a_response_are_free() {
        let mut monitor = begun();
        let pair = |n: u32| {
            let mut both = frame(HEADERS, END_HEADERS, 2 * n + 1, b"x");
            both.extend(frame(RST_STREAM, 0, 2 * n + 1, &[0; 4]));
            both
        };
        let rejected = (0..100_000).find_map(|n| monitor.read(&pair(n)).err().map(|reason| (n, reason)));
        assert_eq!(rejected, Some((RESET_BURST, Reason::ResetFlood)));
        // Resets after the response has started are free.
        let mut monitor = begun();
        for n in 0..50_000 {
            monitor.read(&frame(HEADERS, END_HEADERS, 2 * n + 1, b"x")).unwrap();
            monitor.wrote(&frame(HEADERS, END_HEADERS, 2 * n + 1, b"x"));
            monitor.read(&frame(RST_STREAM, 0, 2 * n + 1, &[0; 4])).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn frames_are_found_across_chunk_boundaries() {
        let mut bytes = PREFACE.to_vec();
        bytes.extend(frame(4, 0, 0, &[0; 6]));
        bytes.extend(frame(HEADERS, 0, 1, &[7; 300]));
        bytes.extend(frame(CONTINUATION, END_HEADERS, 1, &[7; 3]));
        for at in 1..40 {
            let mut monitor = FrameMonitor::new();
            for chunk in bytes.chunks(at) {
                monitor.read(chunk).unwrap();
            }
            assert!(monitor.has_request() && !monitor.is_idle() && monitor.partial_head_since().is_none());
            assert_eq!(monitor.control.left, CONTROL_BURST - 1, "in chunks of {at}");
            monitor.wrote(&frame(HEADERS, END_HEADERS, 1, b"abc"));
            let first = frame(DATA, END_STREAM, 1, b"abc");
            let rest = 10;
            monitor.wrote(&first[..rest]);
            assert_eq!(monitor.goaway(Code::NoError, ""), None, "in the middle of a frame");
            monitor.wrote(&first[rest..]);
            assert!(monitor.is_idle());
            let goaway = monitor.goaway(Code::EnhanceYourCalm, "calm").unwrap();
            assert_eq!(goaway, frame(7, 0, 0, b"\0\0\0\x01\0\0\0\x0bcalm"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_partial_head_is_tracked_until_end_headers() {
        let mut monitor = begun();
        monitor.read(&frame(HEADERS, 0, 1, b"x")).unwrap();
        let since = monitor.partial_head_since().unwrap();
        tokio::time::advance(Duration::from_secs(5)).await;
        monitor.read(&frame(CONTINUATION, 0, 1, b"x")).unwrap();
        assert_eq!(monitor.partial_head_since(), Some(since), "a CONTINUATION does not restart the timeout");
        monitor.read(&frame(CONTINUATION, END_HEADERS, 1, b"x")[..HEADER_LEN]).unwrap();
        assert_eq!(monitor.partial_head_since(), Some(since), "the payload is missing");
        monitor.read(b"x").unwrap();
        assert_eq!(monitor.partial_head_since(), None);
        monitor.read(&frame(HEADERS, END_HEADERS, 3, b"x")[..HEADER_LEN]).unwrap();
        assert_eq!(monitor.partial_head_since(), Some(Instant::now()));
    }
}
