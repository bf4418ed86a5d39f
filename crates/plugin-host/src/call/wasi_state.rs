//! Per-instance WASI state: open handles and buffered output.

use std::collections::HashMap;
use std::time::Duration;

use wasmtime::component::Resource;
use wasmtime::format_err;

/// Maximum open handles per instance. Each takes host memory that the `memory` limit does not cover.
const MAX_HANDLES: u32 = 1024;

/// The host type of every WASI resource. Its representation is a [`Kind`], or the ID of a timer.
pub(super) struct Handle;

/// The representation of a handle that is not a timer.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Stdin,
    Stdout,
    Stderr,
    Pollable,
}

/// The WASI state of one instance.
#[derive(Default)]
pub(crate) struct WasiState {
    handles: u32,
    /// The deadline of each timer on the monotonic clock, by the timer's ID.
    timers: HashMap<u32, Duration>,
    next_timer: u32,
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
    /// The first part of this call's stderr, if it has been flushed. It is kept for the failure's message, because Go
    /// prints the cause of a panic before the stacks of all its goroutines.
    pub(super) stderr_start: Option<Vec<u8>>,
}

impl WasiState {
    pub(super) fn open(&mut self, kind: Kind) -> wasmtime::Result<(Resource<Handle>,)> {
        if self.handles == MAX_HANDLES {
            return Err(format_err!("opened more than {MAX_HANDLES} WASI handles"));
        }
        self.handles += 1;
        Ok((Resource::new_own(kind as u32),))
    }

    pub(super) fn open_timer(&mut self, deadline: Duration) -> wasmtime::Result<(Resource<Handle>,)> {
        self.open(Kind::Pollable)?;
        // Timer IDs start above the values of `Kind`, with which they share the handle's representation.
        self.next_timer = self.next_timer.wrapping_add(1).max(Kind::Pollable as u32 + 1);
        self.timers.insert(self.next_timer, deadline);
        Ok((Resource::new_own(self.next_timer),))
    }

    /// Returns the time at which a pollable is ready. Any pollable that is not a timer is always ready.
    pub(super) fn deadline(&self, pollable: &Resource<Handle>) -> Duration {
        self.timers.get(&pollable.rep()).copied().unwrap_or_default()
    }

    pub(super) fn close(&mut self, handle: u32) {
        self.timers.remove(&handle);
        self.handles = self.handles.saturating_sub(1);
    }
}
