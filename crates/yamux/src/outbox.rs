//! The queue of frames for the agent, and the waker of the task that writes them.

use std::collections::VecDeque;
use std::task::Waker;

use crate::frame::Header;
use crate::limits::MAX_CONTROL_QUEUE;

#[derive(Default)]
pub(crate) struct Outbox {
    /// The encoded frames without a payload. They are sent ahead of data.
    control: Vec<u8>,
    /// The streams that have unsent data, in the order of their turns.
    ready: VecDeque<u32>,
    writer: Option<Waker>,
}

impl Outbox {
    pub(crate) fn push(&mut self, header: Header) {
        header.encode(&mut self.control);
        wake(&mut self.writer);
    }

    /// Gives a stream a turn to send its data.
    pub(crate) fn schedule(&mut self, stream: u32) {
        self.ready.push_back(stream);
        wake(&mut self.writer);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.control.len() > MAX_CONTROL_QUEUE
    }

    /// Moves the control frames to `batch`. `writer` is woken when there is more to send.
    pub(crate) fn take_control(&mut self, batch: &mut Vec<u8>, writer: &Waker) {
        batch.append(&mut self.control);
        self.writer = Some(writer.clone());
    }

    pub(crate) fn next_turn(&mut self) -> Option<u32> {
        self.ready.pop_front()
    }
}

pub(crate) fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
