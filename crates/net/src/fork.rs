//! The sockets that a forked child must close. Its copies would keep connections open after the parent has closed them
//! or died, and close-on-exec does not apply to a child that executes nothing.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd as _, RawFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
/// The inode of the last socket that had each descriptor. The descriptor limit bounds the size of this map. The mutex
/// is the standard library's, since unlocking one of `parking_lot` in a child may wait for a thread that is gone.
static INODES: Mutex<BTreeMap<RawFd, u64>> = Mutex::new(BTreeMap::new());

/// Starts to record sockets, for a program that may fork.
pub fn enable() {
    IS_ENABLED.store(true, Relaxed);
}

/// The locked record. Hold it while creating a socket and while forking, so that a child inherits no unrecorded one.
pub struct Sockets(Option<MutexGuard<'static, BTreeMap<RawFd, u64>>>);

impl Sockets {
    /// Locks the record. Without [`enable`], this and the other methods do nothing.
    pub fn lock() -> Sockets {
        if !IS_ENABLED.load(Relaxed) {
            return Sockets(None);
        }
        Sockets(Some(INODES.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Records a new socket.
    #[allow(clippy::useless_conversion, reason = "the type of an inode depends on the platform")]
    pub fn add(&mut self, socket: impl AsFd) {
        if let Some(inodes) = &mut self.0
            && let Ok(stat) = rustix::fs::fstat(&socket)
            && stat.st_ino != 0
        {
            inodes.insert(socket.as_fd().as_raw_fd(), stat.st_ino.into());
        }
    }

    /// Empties the record, and returns each descriptor with its socket's inode. A descriptor that has another inode by
    /// now has been closed and reused.
    pub fn take(self) -> Vec<(RawFd, u64)> {
        let Some(mut inodes) = self.0 else { return Vec::new() };
        std::mem::take(&mut *inodes).into_iter().collect()
    }
}
