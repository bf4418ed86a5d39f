//! Non-blocking log writer. A dedicated thread writes to stderr. If stderr stalls (a full pipe, a slow disk), lines are
//! dropped and counted, so requests never wait.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use piko_telemetry::log::count_lost;
use tracing::warn;

/// Buffer limit in bytes: about 10,000 access log lines, or one second on a busy node.
const MAX_BUFFERED: usize = 4 << 20;
/// Capacity that an empty buffer retains.
const RETAINED_CAPACITY: usize = 256 << 10;
/// Writes per second that happen without delay, so that a quiet process loses no lines if it is killed.
const UNBATCHED_WRITES: u32 = 100;
/// Pause after each further write, to batch lines. On a busy node, a wakeup and a write per line cost more than
/// formatting the line.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Time limit for flushing at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Process-wide, like stderr.
static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

/// The queue between the logging threads and the writer thread.
struct Queue {
    state: Mutex<State>,
    /// Signaled when there is something to write.
    ready: Condvar,
    /// Signaled after each write.
    done: Condvar,
}

#[derive(Default)]
struct State {
    text: Vec<u8>,
    /// Lines dropped or not written since the last report.
    lost: u64,
    /// The writer thread is writing a batch.
    writing: bool,
    /// The writer thread is waiting for a notification.
    asleep: bool,
}

/// A writer for one log line.
pub(super) struct LineWriter(Arc<Queue>);

/// Flushes the log on drop, waiting at most one second.
pub(crate) struct Flush;

/// Returns a writer for one line. The first call starts the writer thread.
pub(super) fn start() -> LineWriter {
    let lines = QUEUE.get_or_init(|| {
        let lines = Arc::new(Queue::new());
        let shared = lines.clone();
        let mut rate = WriteRate { since: Instant::now(), writes: 0 };
        let pause = move || std::thread::sleep(rate.pause(Instant::now()));
        let write = move || shared.write_all_to(&mut io::stderr(), pause);
        // Without the thread, the buffer fills up and lines are dropped. That is no reason to exit.
        let _ = std::thread::Builder::new().name("log".into()).spawn(write);
        lines
    });
    LineWriter(lines.clone())
}

impl Queue {
    fn new() -> Queue {
        Queue { state: Mutex::default(), ready: Condvar::new(), done: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a line, or counts it as lost if the buffer is full.
    fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.text.len() + line.len() > MAX_BUFFERED {
            state.lost += 1;
            drop(state);
            return count_lost(1);
        }
        let asleep = std::mem::take(&mut state.asleep);
        state.text.extend_from_slice(line);
        drop(state);
        if asleep {
            self.ready.notify_one();
        }
    }

    /// Writes batches forever, calling `pause` after each.
    fn write_all_to(&self, to: &mut impl Write, mut pause: impl FnMut()) {
        let mut text = Vec::new();
        loop {
            let lost = self.take(&mut text);
            let unwritten = write(to, &text);
            count_lost(unwritten);
            text.clear();
            text.shrink_to(RETAINED_CAPACITY);
            let mut state = self.lock();
            state.writing = false;
            if unwritten > 0 {
                // Defer the warning: it would be lost too.
                state.lost += lost + unwritten;
            }
            drop(state);
            self.done.notify_all();
            if lost > 0 && unwritten == 0 {
                warn!(lines = lost, "log lines were lost: stderr is too slow, or its disk was full");
            }
            pause();
        }
    }

    /// Waits for lines and moves them into `text`. Returns the number of lines lost since the last call.
    fn take(&self, text: &mut Vec<u8>) -> u64 {
        let mut state = self.lock();
        while state.text.is_empty() {
            state.asleep = true;
            state = self.ready.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        std::mem::swap(&mut state.text, text);
        state.writing = true;
        std::mem::take(&mut state.lost)
    }

    /// Waits until everything is written, for at most `limit`.
    fn flush(&self, limit: Duration) {
        let pending = |state: &mut State| state.writing || !state.text.is_empty();
        let _ = self.done.wait_timeout_while(self.lock(), limit, pending);
    }
}

/// The number of writes in the current second.
struct WriteRate {
    since: Instant,
    writes: u32,
}

impl WriteRate {
    /// Counts a write, and returns how long to pause after it.
    fn pause(&mut self, now: Instant) -> Duration {
        if now - self.since >= Duration::from_secs(1) {
            *self = WriteRate { since: now, writes: 0 };
        }
        self.writes += 1;
        if self.writes > UNBATCHED_WRITES { BATCH_DELAY } else { Duration::ZERO }
    }
}

/// Writes as much as possible, and returns the number of lines that were not written.
fn write(to: &mut impl Write, mut text: &[u8]) -> u64 {
    while !text.is_empty() {
        match to.write(text) {
            Ok(written @ 1..) => text = &text[written..],
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            _ => return text.iter().filter(|byte| **byte == b'\n').count() as u64,
        }
    }
    0
}

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        if let Some(lines) = QUEUE.get() {
            lines.flush(FLUSH_TIMEOUT);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Blocks each write until it is released, then reports the bytes.
    struct StalledWriter(mpsc::Receiver<()>, mpsc::Sender<Vec<u8>>);

    impl Write for StalledWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            self.1.send(bytes.to_vec()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stalled_reader_drops_lines_without_blocking() {
        let lines = Arc::new(Queue::new());
        let shared = lines.clone();
        let (release, blocked) = mpsc::channel();
        let (sender, written_batches) = mpsc::channel();
        // The thread ends with the process.
        std::thread::spawn(move || shared.write_all_to(&mut StalledWriter(blocked, sender), || ()));
        let line = vec![b'x'; MAX_BUFFERED / 4];
        let before = piko_telemetry::log::lost();
        // While the writer is stalled, only its current batch and one full buffer are kept.
        for _ in 0..20 {
            lines.push(&line);
        }
        let lost = piko_telemetry::log::lost() - before;
        assert!((12..=16).contains(&lost), "{lost} of 20 lines were lost");
        lines.flush(Duration::from_millis(1));
        drop(release);
        let bytes = |_| written_batches.recv().unwrap().len();
        let mut written = 0;
        while written < (20 - lost as usize) * line.len() {
            written += bytes(());
        }
        lines.flush(Duration::from_secs(30));
        lines.push(b"last");
        assert_eq!(written_batches.recv().unwrap(), b"last", "writing resumes after a stall");
    }

    /// A full disk accepts a partial write and then fails.
    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        struct Full(usize);
        impl Write for Full {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                let taken = bytes.len().min(self.0);
                self.0 -= taken;
                if taken == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(taken) }
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        assert_eq!(write(&mut Full(usize::MAX), b"one\ntwo\nthree\n"), 0);
        assert_eq!(write(&mut Full(5), b"one\ntwo\nthree\n"), 2);
        assert_eq!(write(&mut Full(0), b"one\ntwo\nthree\n"), 3);
    }

    #[test]
    fn lines_queued_during_a_pause_share_one_write() {
        let lines = Arc::new(Queue::new());
        let shared = lines.clone();
        let (sender, written_batches) = mpsc::channel();
        let mut never_stalled = StalledWriter(mpsc::channel().1, sender);
        let (pauses, pause) = mpsc::sync_channel(0);
        // Each pause lasts until the test ends it.
        std::thread::spawn(move || shared.write_all_to(&mut never_stalled, || pauses.send(()).unwrap_or(())));
        lines.push(b"one");
        assert_eq!(written_batches.recv().unwrap(), b"one", "the first line is written immediately");
        lines.push(b"two");
        lines.push(b"three");
        pause.recv_timeout(Duration::from_secs(30)).expect("the thread pauses");
        assert_eq!(written_batches.recv().unwrap(), b"twothree");
    }

    #[test]
    fn only_a_busy_log_is_batched() {
        let now = Instant::now();
        let mut rate = WriteRate { since: now, writes: 0 };
        assert!((0..UNBATCHED_WRITES).all(|_| rate.pause(now).is_zero()));
        assert_eq!(rate.pause(now), BATCH_DELAY);
        assert_eq!(rate.pause(now + Duration::from_secs(1)), Duration::ZERO);
    }
}
