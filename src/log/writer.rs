//! Log lines leave for stderr on a thread of their own. Whoever reads them may stall (a full pipe, a slow disk): that
//! costs lines, which are counted, and no request waits for it.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use piko_telemetry::log::count_lost;
use tracing::warn;

/// Lines that wait for the thread, bytes. Some 10,000 lines of an access log: a second of stalled writing on a busy node.
const ROOM: usize = 4 << 20;
/// What an empty buffer keeps of its memory.
const KEPT: usize = 256 << 10;
/// Writes in one second that follow each other at once. So a quiet process that is killed has lost no line.
const AT_ONCE: u32 = 100;
/// How long the thread rests after each further one, while the next lines gather. A line that woke it and had a write of
/// its own cost a busy node more than making that line.
const REST: Duration = Duration::from_millis(10);
/// How long the end of the process waits for its last lines.
const AT_END: Duration = Duration::from_secs(1);

/// Of this process: it has one stderr.
static LINES: OnceLock<Arc<Lines>> = OnceLock::new();

/// Lines on their way.
struct Lines {
    waiting: Mutex<Waiting>,
    /// There is something to write.
    more: Condvar,
    /// All was written.
    done: Condvar,
}

#[derive(Default)]
struct Waiting {
    text: Vec<u8>,
    /// Lines that found no room, or could not be written, since it was said last.
    lost: u64,
    /// The thread writes what it took.
    writing: bool,
    /// The thread has found no lines, and comes again only when it is woken.
    asleep: bool,
}

/// The way of one line.
pub(super) struct Line(Arc<Lines>);

/// Waits for the last lines when it is dropped, for a second at most.
pub(crate) struct Flush;

/// The way of a line; starts the thread with the first one.
pub(super) fn start() -> Line {
    let lines = LINES.get_or_init(|| {
        let lines = Arc::new(Lines::new());
        let theirs = lines.clone();
        let mut pace = Pace { since: Instant::now(), writes: 0 };
        let rest = move || std::thread::sleep(pace.rest(Instant::now()));
        let write = move || theirs.write_all_to(&mut io::stderr(), rest);
        // Where the system gives no thread, lines fill their room and are lost: no reason to end the process.
        let _ = std::thread::Builder::new().name("log".into()).spawn(write);
        lines
    });
    Line(lines.clone())
}

impl Lines {
    fn new() -> Lines {
        Lines { waiting: Mutex::default(), more: Condvar::new(), done: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a line, or counts it as lost.
    fn put(&self, line: &[u8]) {
        let mut waiting = self.lock();
        if waiting.text.len() + line.len() > ROOM {
            waiting.lost += 1;
            drop(waiting);
            return count_lost(1);
        }
        let asleep = std::mem::take(&mut waiting.asleep);
        waiting.text.extend_from_slice(line);
        drop(waiting);
        if asleep {
            self.more.notify_one();
        }
    }

    /// Writes lines for as long as the process lives, and calls `rest` after each write.
    fn write_all_to(&self, to: &mut impl Write, mut rest: impl FnMut()) {
        let mut text = Vec::new();
        loop {
            let lost = self.take(&mut text);
            let unwritten = write(to, &text);
            count_lost(unwritten);
            text.clear();
            text.shrink_to(KEPT);
            let mut waiting = self.lock();
            waiting.writing = false;
            if unwritten > 0 {
                // A line that says so now would be lost as well.
                waiting.lost += lost + unwritten;
            }
            drop(waiting);
            self.done.notify_all();
            if lost > 0 && unwritten == 0 {
                warn!(
                    lines = lost,
                    "log lines were lost: stderr takes them more slowly than they come, or its disk was full"
                );
            }
            rest();
        }
    }

    /// Waits for lines and moves them into `text`; how many were lost before.
    fn take(&self, text: &mut Vec<u8>) -> u64 {
        let mut waiting = self.lock();
        while waiting.text.is_empty() {
            waiting.asleep = true;
            waiting = self.more.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
        std::mem::swap(&mut waiting.text, text);
        waiting.writing = true;
        std::mem::take(&mut waiting.lost)
    }

    /// Waits until all is written, or for `limit`.
    fn flush(&self, limit: Duration) {
        let open = |waiting: &mut Waiting| waiting.writing || !waiting.text.is_empty();
        let _ = self.done.wait_timeout_while(self.lock(), limit, open);
    }
}

/// The writes of the current second.
struct Pace {
    since: Instant,
    writes: u32,
}

impl Pace {
    /// Counts a write, and returns how long to rest after it.
    fn rest(&mut self, now: Instant) -> Duration {
        if now - self.since >= Duration::from_secs(1) {
            *self = Pace { since: now, writes: 0 };
        }
        self.writes += 1;
        if self.writes > AT_ONCE { REST } else { Duration::ZERO }
    }
}

/// Writes what can be written, and returns how many lines could not.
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

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.put(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        if let Some(lines) = LINES.get() {
            lines.flush(AT_END);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Takes nothing before it is told to; says what it took.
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
    fn a_reader_that_stalls_costs_lines_and_no_time() {
        let lines = Arc::new(Lines::new());
        let theirs = lines.clone();
        let (go, gate) = mpsc::channel();
        let (told, took) = mpsc::channel();
        // It ends with the process.
        std::thread::spawn(move || theirs.write_all_to(&mut StalledWriter(gate, told), || ()));
        let line = vec![b'x'; ROOM / 4];
        let before = piko_telemetry::log::lost();
        // Nobody reads: what the thread holds and what fits is kept, the rest is lost.
        for _ in 0..20 {
            lines.put(&line);
        }
        let lost = piko_telemetry::log::lost() - before;
        assert!((12..=16).contains(&lost), "{lost} of 20 lines were lost");
        lines.flush(Duration::from_millis(1));
        drop(go);
        let bytes = |_| took.recv().unwrap().len();
        let mut written = 0;
        while written < (20 - lost as usize) * line.len() {
            written += bytes(());
        }
        lines.flush(Duration::from_secs(30));
        lines.put(b"last");
        assert_eq!(took.recv().unwrap(), b"last", "after a stall it goes on");
    }

    /// A full disk takes some bytes, and then none until there is room again.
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
    fn lines_that_come_during_a_rest_share_one_write() {
        let lines = Arc::new(Lines::new());
        let theirs = lines.clone();
        let (told, took) = mpsc::channel();
        let mut never_stalled = StalledWriter(mpsc::channel().1, told);
        let (rests, rest) = mpsc::sync_channel(0);
        // Each rest lasts until the test ends it.
        std::thread::spawn(move || theirs.write_all_to(&mut never_stalled, || rests.send(()).unwrap_or(())));
        lines.put(b"one");
        assert_eq!(took.recv().unwrap(), b"one", "the first line waits for no other");
        lines.put(b"two");
        lines.put(b"three");
        rest.recv_timeout(Duration::from_secs(30)).expect("the thread rests");
        assert_eq!(took.recv().unwrap(), b"twothree");
    }

    #[test]
    fn only_a_busy_log_rests() {
        let now = Instant::now();
        let mut pace = Pace { since: now, writes: 0 };
        assert!((0..AT_ONCE).all(|_| pace.rest(now).is_zero()));
        assert_eq!(pace.rest(now), REST);
        assert_eq!(pace.rest(now + Duration::from_secs(1)), Duration::ZERO);
    }
}
