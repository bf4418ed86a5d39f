//! The fuzz target for the frames that an agent sends. The test below runs it, and so does `make fuzz` (tests/fuzz).

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::io::ReadBuf;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::frame::{Decoder, Header};
use crate::mux::Mux;

const STREAMS: usize = 3;

/// What streams 2, 4 and 6 read does not depend on read boundaries, and the node's replies are well-formed.
pub fn yamux_frames(input: &[u8]) {
    let whole = receive(input, input.len().max(1));
    assert!(whole.iter().map(|(data, _)| data.len()).sum::<usize>() <= input.len());
    for size in [1, 13] {
        assert_eq!(receive(input, size), whole, "in reads of {size} bytes");
    }
}

/// Returns each stream's data, and whether it ended cleanly.
fn receive(input: &[u8], size: usize) -> Vec<(Vec<u8>, bool)> {
    // The input stays below a window, at whose end a split frame would be accepted in part.
    let input = &input[..input.len().min(16 << 10)];
    let mut mux = Mux::new(usize::MAX, CancellationToken::new());
    let now = Instant::now();
    let backlog = Arc::new(Semaphore::new(STREAMS));
    let ids: Vec<_> =
        (0..STREAMS).filter_map(|_| mux.open(backlog.clone().try_acquire_owned().ok()?)).collect();
    let mut decoder = Decoder::default();
    'connection: for mut chunk in input.chunks(size) {
        while let Some(frame) = decoder.decode(&mut chunk).transpose() {
            if frame.and_then(|(header, payload)| mux.receive(header, payload, now)).is_err() {
                break 'connection;
            }
        }
    }
    mux.close();
    let read: Vec<_> = ids.iter().map(|id| read_to_end(&mut mux, *id, input.len())).collect();
    assert_eq!(backlog.available_permits(), STREAMS);
    assert_eq!(last_sent(&mut mux), Some(mux.last_frame()));
    read
}

fn read_to_end(mux: &mut Mux, id: u32, max: usize) -> (Vec<u8>, bool) {
    let cx = Context::from_waker(Waker::noop());
    let mut space = vec![0; max + 1];
    let mut out = ReadBuf::new(&mut space);
    let _ = mux.poll_read(id, &cx, &mut out);
    let Poll::Ready(end) = mux.poll_read(id, &cx, &mut out) else {
        panic!("a read waits on a closed session")
    };
    (out.filled().to_vec(), end.is_ok())
}

fn last_sent(mux: &mut Mux) -> Option<Header> {
    let mut batch = Vec::new();
    let mut decoder = Decoder::default();
    mux.fill(&mut batch, Waker::noop());
    let mut sent = &batch[..];
    std::iter::from_fn(|| decoder.decode(&mut sent).expect("the node sends valid frames"))
        .map(|(header, _)| header)
        .last()
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_frames() {
        piko_test_mutate::run("yamux_frames", super::yamux_frames);
    }
}
