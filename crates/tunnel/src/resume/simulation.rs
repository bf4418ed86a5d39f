//! Test drivers for the state machine: arbitrary input from a peer, and two ends on connections that break anywhere.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::task::Poll;

use http::{HeaderMap, HeaderValue};

use super::handshake::{RESUME, ResumeRequest};
use super::machine::{Machine, Offsets, first_bytes};
use super::replay::ReplayBuffer;

const LIMIT: usize = 300;
/// The bytes that each end sends.
const TOTAL: usize = 4_000;

fn machine() -> Machine {
    Machine::new(ReplayBuffer::new(LIMIT, Arc::default()))
}

/// Records decode the same however reads split them, and a request survives being relayed.
pub fn resume_records(input: &[u8]) {
    let decode = |size: usize| {
        let mut machine = machine();
        let mut data = Vec::new();
        let _ = machine.send(&[IoSlice::new(&[0; LIMIT])], |slices| Poll::Ready(Ok(slices[0].len())));
        for chunk in input.to_vec().chunks_mut(size) {
            let length = machine.receive(chunk).ok()?;
            data.extend_from_slice(&chunk[..length]);
        }
        assert_eq!(machine.received(), data.len() as u64);
        Some((data, machine.unacknowledged(), machine.has_ended()))
    };
    assert!([1, 7].into_iter().all(|size| decode(size) == decode(usize::MAX)));
    let headers = HeaderMap::from_iter(HeaderValue::from_bytes(input).map(|value| (RESUME, value)));
    if let Some(headers) = ResumeRequest::read(&headers).as_ref().map(ResumeRequest::headers) {
        assert_eq!(ResumeRequest::read(&headers).as_ref().map(ResumeRequest::headers), Some(headers));
    }
}

/// Whatever happens to the connections, each end receives exactly what the other sent. Each pair of bytes is an event.
pub fn resume_cuts(events: &[u8]) {
    let mut pair = Pair::new();
    for event in events.as_chunks::<2>().0 {
        let end = usize::from(event[0] & 1);
        let amount = usize::from(event[1]);
        let recent = pair.connections.len().saturating_sub(1 + amount % 3);
        match event[0] >> 4 {
            0..=2 => pair.write(end, amount),
            3 | 4 => pair.write(end, amount % 6),
            5..=7 => pair.read(end, amount),
            8 | 9 => pair.read(end, amount % 6),
            10 if amount < 100 => pair.connections[recent].is_cut[end] = true,
            11 if amount < 100 => pair.dial(),
            _ => pair.advance_handshake(recent),
        }
    }
    pair.dial();
    for _ in 0..3 {
        pair.advance_handshake(pair.connections.len() - 1);
    }
    for end in [AGENT, NODE].repeat(100) {
        pair.write(end, usize::MAX);
        pair.read(1 - end, usize::MAX);
    }
    assert!(pair.ends.iter().all(|end| end.machine.received() == TOTAL as u64 && end.machine.has_ended()));
}

const AGENT: usize = 0;
const NODE: usize = 1;

struct Pair {
    ends: [End; 2],
    /// The connections, indexed by their attempt.
    connections: Vec<Connection>,
}

struct End {
    machine: Machine,
    data: Vec<u8>,
    sent: usize,
}

/// A simulated connection. Its arrays are indexed by the receiving end.
#[derive(Default)]
struct Connection {
    in_flight: [VecDeque<u8>; 2],
    is_cut: [bool; 2],
    reported: [u64; 2],
    step: u8,
}

impl Pair {
    fn new() -> Pair {
        let data = |end: usize| (0..TOTAL).map(|at| (at * 31 + at / 251 + end) as u8).collect();
        let ends = [AGENT, NODE].map(|end| End { machine: machine(), data: data(end), sent: 0 });
        Pair { ends, connections: vec![Connection::default()] }
    }

    fn write(&mut self, end: usize, mut capacity: usize) {
        let is_complete = self.ends.iter().all(|end| end.machine.received() == TOTAL as u64);
        let End { machine, data, sent } = &mut self.ends[end];
        if is_complete && capacity == usize::MAX {
            machine.finish();
        }
        let wire = &mut self.connections[machine.attempt() as usize].in_flight[1 - end];
        let data: Vec<_> = data[*sent..].chunks(70).take(2).map(IoSlice::new).collect();
        let polled = machine.send(&data, |slices| {
            let before = wire.len();
            wire.extend(first_bytes(slices, capacity).flatten());
            capacity -= wire.len() - before;
            if wire.len() > before { Poll::Ready(Ok(wire.len() - before)) } else { Poll::Pending }
        });
        if let Poll::Ready(count) = polled {
            *sent += count.expect("no write fails");
        }
        assert!(machine.unacknowledged() <= LIMIT);
    }

    fn read(&mut self, end: usize, amount: usize) {
        let machine = &mut self.ends[end].machine;
        let Connection { in_flight, is_cut, .. } = &mut self.connections[machine.attempt() as usize];
        let amount = if is_cut[end] { 0 } else { amount.min(in_flight[end].len()) };
        let mut input = Vec::from_iter(in_flight[end].drain(..amount));
        let at = machine.received() as usize;
        let length = machine.receive(&mut input).expect("the records are valid");
        assert_eq!(input[..length], self.ends[1 - end].data[at..at + length]);
    }

    fn dial(&mut self) {
        let reported = [self.ends[AGENT].machine.received(), 0];
        self.connections.push(Connection { reported, ..Connection::default() });
    }

    /// Takes the next of three steps: the node writes its greeting, the node switches, and the agent switches. The
    /// agent cannot tell if the node has failed to switch.
    fn advance_handshake(&mut self, attempt: usize) {
        let Connection { reported, step, .. } = &mut self.connections[attempt];
        *step = step.saturating_add(1);
        let end = match *step {
            1 => return reported[NODE] = self.ends[NODE].machine.received(),
            2 => NODE,
            3 => AGENT,
            _ => return,
        };
        let machine = &mut self.ends[end].machine;
        assert!(machine.resume(Offsets::new(u64::MAX, TOTAL as u64 + 1, 0)).is_err());
        let offsets = Offsets::new(attempt as u64, reported[1 - end], reported[end]);
        let _ = machine.resume(offsets);
        assert!(machine.resume(offsets).is_err(), "an attempt wins at most once");
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    #[test]
    fn no_byte_is_lost_repeated_or_reordered() {
        for seed in 0..2_000 {
            let mut events = [0; 3_000];
            StdRng::seed_from_u64(seed).fill_bytes(&mut events);
            super::resume_cuts(&events[..1_000 + seed as usize]);
        }
    }
}
