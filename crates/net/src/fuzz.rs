//! Fuzz targets for the PROXY protocol and the HTTP/2 frame monitor. Run by the tests below and by `make fuzz`
//! (tests/fuzz).

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, ReadBuf};

use crate::http2::{Code, FrameMonitor, PREFACE};
use crate::proxy_protocol::{Peek, ProxyProtocol, read};

/// Checks that a header has one meaning regardless of read boundaries, consumes nothing of the client's data, and
/// round-trips.
pub fn proxy_header(input: &[u8]) {
    let whole = read_header(input, usize::MAX);
    for step in [1, 5] {
        assert_eq!(read_header(input, step), whole, "read by {step}");
    }
    let Some((client, consumed)) = whole else { return };
    let length = match input.starts_with(b"PROXY ") {
        true => input.iter().take_while(|byte| **byte != b'\n').count() + 1,
        false => 16 + usize::from(u16::from_be_bytes([input[14], input[15]])),
    };
    assert_eq!(consumed, length);
    assert_eq!(read_header(&input[..length - 1], usize::MAX), None, "accepted when truncated");
    assert!(client.is_none_or(|client| client.ip() == client.ip().to_canonical()));
    for version in [ProxyProtocol::V1, ProxyProtocol::V2] {
        let header = version.header(client, 1);
        assert_eq!(read_header(&header, usize::MAX), Some((client, header.len())));
    }
}

/// Returns the client and the number of bytes consumed, or `None` for an invalid header.
fn read_header(input: &[u8], step: usize) -> Option<(Option<SocketAddr>, usize)> {
    let mut stream = Chunked { rest: input, step };
    let polled = pin!(read(&mut stream)).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(client) = polled else { unreachable!("the stream is always ready") };
    Some((client.ok()?, input.len() - stream.rest.len()))
}

/// A stream that yields at most `step` bytes at a time.
struct Chunked<'a> {
    rest: &'a [u8],
    step: usize,
}

impl AsyncRead for Chunked<'_> {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (chunk, rest) = this.rest.split_at(this.rest.len().min(this.step).min(out.remaining()));
        out.put_slice(chunk);
        this.rest = rest;
        Poll::Ready(Ok(()))
    }
}

impl Peek for Chunked<'_> {
    async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        io::Read::read(&mut &self.rest[..self.rest.len().min(self.step)], buffer)
    }
}

/// Checks that, regardless of read boundaries, the monitor agrees with a model that sees whole frames: on open streams,
/// on incomplete heads, and on where a GOAWAY fits. A frame with the unused flag 0x80 is the server's.
pub fn http2_frames(input: &[u8]) {
    let mut frames = Vec::new();
    let mut rest = input;
    // The limit keeps the frames too few for a flood, whose detection depends on time.
    while rest.len() >= 9 && frames.len() < 500 {
        let (frame, after) = rest.split_at(frame_length(rest).min(rest.len()));
        frames.push(frame);
        rest = after;
    }

    for step in [1, 7, usize::MAX] {
        let mut monitor = FrameMonitor::new();
        let mut model = Model::default();
        for chunk in PREFACE.chunks(step) {
            assert!(monitor.read(chunk).is_ok());
        }
        for run in frames.chunk_by(|a, b| is_outbound(a) == is_outbound(b)) {
            for chunk in run.concat().chunks(step) {
                if is_outbound(run[0]) {
                    monitor.wrote(chunk);
                } else {
                    assert!(monitor.read(chunk).is_ok(), "reported as a flood");
                }
            }
            for frame in run.iter() {
                model.apply(frame);
            }
            assert_eq!(monitor.is_idle(), model.open.is_empty());
            assert_eq!(monitor.has_request(), model.last_stream > 0);
            assert_eq!(monitor.partial_head_since().is_some(), model.is_in_head);
            let last_stream = monitor.goaway(Code::NoError, "").map(|frame| number(&frame[9..13]));
            assert_eq!(last_stream, (!model.is_writing).then_some(model.last_stream));
        }
    }
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn frame_length(frame: &[u8]) -> usize {
    9 + number(&frame[..3])
}

fn is_outbound(frame: &[u8]) -> bool {
    frame[4] & 0x80 != 0
}

#[derive(Default)]
struct Model {
    open: HashSet<usize>,
    last_stream: usize,
    is_in_head: bool,
    is_writing: bool,
}

impl Model {
    /// Applies one frame. The types that matter are DATA (0), HEADERS (1), RST_STREAM (3) and CONTINUATION (9).
    fn apply(&mut self, frame: &[u8]) {
        let kind = frame[3];
        let stream = number(&frame[5..9]) & 0x7fff_ffff;
        let ends_stream = frame[4] & 1 != 0;
        let ends_headers = frame[4] & 4 != 0;
        let is_truncated = frame.len() < frame_length(frame);
        if kind == 3 || is_outbound(frame) && kind <= 1 && ends_stream {
            self.open.remove(&stream);
        }
        match kind {
            _ if is_outbound(frame) => self.is_writing = is_truncated,
            1 => {
                if stream > self.last_stream {
                    self.open.insert(stream);
                    self.last_stream = stream;
                }
                self.is_in_head = is_truncated || !ends_headers;
            }
            9 => self.is_in_head = is_truncated || self.is_in_head && !ends_headers,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_proxy_header() {
        piko_test_mutate::run("proxy_header", super::proxy_header);
    }

    #[test]
    fn any_http2_frames() {
        piko_test_mutate::run("http2_frames", super::http2_frames);
    }
}
