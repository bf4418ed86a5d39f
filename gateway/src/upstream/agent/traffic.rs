//! The byte counts of one tunnel and its lanes.

use std::sync::Arc;

use parking_lot::Mutex;
use piko_tunnel::Windows;

/// A tunnel's traffic. It reads the connections' own counters, so that counting costs a request nothing.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    open: Vec<Arc<Windows>>,
    /// The bytes that the closed lanes have received and sent.
    closed: [u64; 2],
}

impl Traffic {
    /// Starts counting a connection, and moves the counts of those that have ended into the total.
    pub(crate) fn add(&self, connection: &Arc<Windows>) {
        let Connections { open, closed } = &mut *self.0.lock();
        for ended in open.extract_if(.., |windows| Arc::strong_count(windows) == 1) {
            *closed = sum(*closed, &ended);
        }
        open.push(connection.clone());
    }

    /// Returns the bytes that wait in the connections' buffers.
    pub(crate) fn buffered(&self) -> u64 {
        self.0.lock().open.iter().map(|windows| windows.held() + windows.queued()).sum()
    }

    /// Returns the sum of [`Windows::short_stream_bytes`] over the connections.
    pub(crate) fn short_stream_bytes(&self) -> u64 {
        self.0.lock().open.iter().map(|windows| windows.short_stream_bytes()).sum()
    }

    /// Returns the bytes received and sent so far.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        let connections = self.0.lock();
        connections.open.iter().fold(connections.closed, sum)
    }
}

fn sum([received, sent]: [u64; 2], connection: &Arc<Windows>) -> [u64; 2] {
    let [more_received, more_sent] = connection.own_bytes();
    [received + more_received, sent + more_sent]
}
