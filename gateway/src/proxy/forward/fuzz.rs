//! The fuzz target for the tracking of WebSocket frames.

use super::ws_frames::Frames;

/// Regardless of read boundaries, a close frame may be inserted exactly where a parser of whole frames finds the end
/// of one, and never after another close frame.
pub fn websocket_frames(input: &[u8]) {
    let is_close = |at: usize| input.get(at).is_some_and(|first| first & 0x0f == 8);
    let next = |&at: &usize| {
        if is_close(at) {
            return None;
        }
        at.checked_add(frame_length(input.get(at..)?)?)
    };
    let boundaries: Vec<usize> = std::iter::successors(Some(0), next).collect();
    let close = boundaries.last().copied().filter(|at| is_close(*at));
    for step in [1, 3, 64, usize::MAX] {
        let mut frames = Frames::default();
        let mut at = 0;
        for chunk in input.chunks(step) {
            frames.pass(chunk);
            at += chunk.len();
            assert_eq!(frames.at_boundary(), boundaries.binary_search(&at).is_ok(), "at {at} by {step}");
            assert_eq!(frames.is_closed(), close.is_some_and(|close| at > close), "at {at} by {step}");
        }
    }
}

/// The length of the first frame, with its header (RFC 6455, section 5.2).
fn frame_length(bytes: &[u8]) -> Option<usize> {
    let (&[_, second], rest) = bytes.split_first_chunk::<2>()?;
    let (header, payload) = match second & 0x7f {
        126 => (4, u64::from(u16::from_be_bytes(*rest.first_chunk()?))),
        127 => (10, u64::from_be_bytes(*rest.first_chunk()?)),
        short => (2, u64::from(short)),
    };
    usize::try_from(payload).ok()?.checked_add(header + 4 * usize::from(second >> 7))
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_websocket_frames() {
        piko_test_mutate::run("websocket_frames", super::websocket_frames);
    }
}
