//! Per-instance WASI state: open handles and buffered output.

use wasmtime::component::Resource;
use wasmtime::format_err;

/// Maximum open handles per instance. Each takes host memory that the `memory` limit does not cover.
const MAX_HANDLES: u32 = 1024;

/// The host type of every WASI resource. Handles have no state beyond their [`Kind`].
pub(super) struct Handle;

/// The representation of a handle.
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
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

impl WasiState {
    pub(super) fn open(&mut self, kind: Kind) -> wasmtime::Result<(Resource<Handle>,)> {
        if self.handles == MAX_HANDLES {
            return Err(format_err!("opened more than {MAX_HANDLES} WASI handles"));
        }
        self.handles += 1;
        Ok((Resource::new_own(kind as u32),))
    }

    pub(super) fn close(&mut self) {
        self.handles = self.handles.saturating_sub(1);
    }
}
