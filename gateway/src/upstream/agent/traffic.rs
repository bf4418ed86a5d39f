//! The bytes of one tunnel and its lanes.

use std::sync::Arc;

use parking_lot::Mutex;
use piko_tunnel::Windows;

/// Reads the connections' own counters, so that counting costs a request nothing.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    open: Vec<Arc<Windows>>,
    /// The totals of the lanes that have closed.
    closed: [u64; 2],
}

impl Traffic {
    pub(crate) fn add(&self, connection: &Arc<Windows>) {
        let Connections { open, closed } = &mut *self.0.lock();
        for ended in open.extract_if(.., |windows| Arc::strong_count(windows) == 1) {
            *closed = sum(*closed, &ended);
        }
        open.push(connection.clone());
    }

    /// The bytes that wait in the connections' buffers.
    pub(crate) fn buffered(&self) -> u64 {
        self.0.lock().open.iter().map(|windows| windows.held() + windows.queued()).sum()
    }

    /// See [`Windows::short_stream_bytes`].
    pub(crate) fn short_stream_bytes(&self) -> u64 {
        self.0.lock().open.iter().map(|windows| windows.short_stream_bytes()).sum()
    }

    /// The bytes received and sent so far.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        let connections = self.0.lock();
        connections.open.iter().fold(connections.closed, sum)
    }
}

fn sum([received, sent]: [u64; 2], connection: &Arc<Windows>) -> [u64; 2] {
    let [more_received, more_sent] = connection.own_bytes();
    [received + more_received, sent + more_sent]
}
