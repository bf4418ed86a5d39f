//! A bounded queue from the listener's thread to the host, with a socket that signals new items.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Returns both ends of a queue, and the socket that becomes readable after each send. It reaches EOF after the last.
pub(crate) fn queue<T>(capacity: usize) -> io::Result<(Sender<T>, Receiver<T>, OwnedFd)> {
    let (wakeup, host) = UnixStream::pair()?;
    wakeup.set_nonblocking(true)?;
    let (items, receiver) = mpsc::channel(capacity);
    Ok((Sender { items, wakeup }, Receiver(Mutex::new(receiver)), host.into()))
}

pub(crate) struct Sender<T> {
    items: mpsc::Sender<T>,
    wakeup: UnixStream,
}

impl<T> Sender<T> {
    /// Waits for room, and queues the item. Drops it if the host is gone.
    pub(crate) async fn send(&self, item: T) {
        if self.items.send(item).await.is_ok() {
            // If the socket is full, it is readable already.
            let _ = (&self.wakeup).write(&[0]);
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        // Closing is not enough if a forked child has a copy of the descriptor.
        let _ = self.wakeup.shutdown(Shutdown::Write);
    }
}

pub(crate) struct Receiver<T>(Mutex<mpsc::Receiver<T>>);

impl<T> Receiver<T> {
    pub(crate) fn try_recv(&self) -> Option<T> {
        self.0.lock().try_recv().ok()
    }

    /// Drops all items, including those sent later.
    pub(crate) fn close(&self) {
        let mut items = self.0.lock();
        items.close();
        while items.try_recv().is_ok() {}
    }
}
