//! The request body as it was at each checkpoint.
//!
//! The client sends its body once, so all attempts work on one stream. A checkpoint gets a copy only when that stream
//! is about to be edited or dropped.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use piko_body::BodyStream;

/// The body of one checkpoint.
pub(in crate::proxy) struct SavedBody(Arc<Mutex<State>>);

/// The bodies of the checkpoints of all attempts that the request may still go on with.
#[derive(Default)]
pub(in crate::proxy) struct SavedBodies(Vec<Weak<Mutex<State>>>);

enum State {
    /// No plugin has edited the body since the checkpoint, so it is in the replay buffer if it fits.
    Unedited,
    /// The body was copied before its first edit, when the client's read position was `read`.
    Copied { body: Box<BodyStream>, read: usize },
    /// The body could not be copied before it was edited or dropped.
    Lost,
}

/// The condition under which a checkpoint's body can be sent again.
#[derive(Clone, Copy)]
pub(in crate::proxy) enum Replay {
    Always,
    /// The replay buffer must still hold everything that has been read.
    WhileBuffered,
    /// The client's read position must not be beyond this, since the rest has passed a later plugin's edit.
    WhileRead(usize),
    Never,
}

impl SavedBodies {
    /// Saves the present body for a new checkpoint.
    pub(in crate::proxy) fn save(&mut self) -> SavedBody {
        let state = Arc::new(Mutex::new(State::Unedited));
        self.0.push(Arc::downgrade(&state));
        SavedBody(state)
    }

    /// Copies the present body, which is about to be edited or dropped, for the checkpoints that still share it. `read`
    /// is the client's read position.
    pub(in crate::proxy) fn preserve(&self, present: Option<&BodyStream>, read: usize) {
        for state in self.0.iter().filter_map(Weak::upgrade) {
            let mut state = state.lock();
            if let State::Unedited = *state {
                *state = match present.and_then(BodyStream::try_clone) {
                    Some(copy) => State::Copied { body: Box::new(copy), read },
                    None => State::Lost,
                };
            }
        }
    }

    /// Returns the whole body for an attempt from the checkpoint that has `saved` it, or `None` if a part of it is
    /// gone. `present` is the body of the previous attempt, if that is still whole.
    pub(in crate::proxy) fn restore(
        &self,
        saved: &SavedBody,
        present: Option<Box<BodyStream>>,
        read: usize,
    ) -> Option<Box<BodyStream>> {
        if let Replay::WhileBuffered = saved.replay() {
            return present;
        }
        self.preserve(present.as_deref(), read);
        // The copy lacks what the client has sent since, so the service would get a body with a hole.
        if !saved.replay().has_whole_copy(read) {
            return None;
        }
        match std::mem::replace(&mut *saved.0.lock(), State::Unedited) {
            State::Copied { body, .. } => Some(body),
            State::Unedited | State::Lost => None,
        }
    }
}

impl SavedBody {
    pub(in crate::proxy) fn replay(&self) -> Replay {
        match &*self.0.lock() {
            State::Unedited => Replay::WhileBuffered,
            State::Copied { body, .. } if body.is_complete() => Replay::Always,
            State::Copied { read, .. } => Replay::WhileRead(*read),
            State::Lost => Replay::Never,
        }
    }
}

impl Replay {
    /// Whether the condition holds. `is_buffered` is whether the replay buffer has everything that was read, and `read`
    /// is the client's read position.
    pub(in crate::proxy) fn is_possible(self, is_buffered: bool, read: usize) -> bool {
        match self {
            Replay::WhileBuffered => is_buffered,
            _ => self.has_whole_copy(read),
        }
    }

    /// Whether the checkpoint has its own copy of everything up to the client's read position, `read`.
    fn has_whole_copy(self, read: usize) -> bool {
        match self {
            Replay::Always => true,
            Replay::WhileRead(max) => read <= max,
            Replay::WhileBuffered | Replay::Never => false,
        }
    }
}
