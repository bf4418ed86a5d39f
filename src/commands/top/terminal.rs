//! Terminal setup for `piko top`. The terminal is restored on every exit, including a panic.

use std::io::{Stderr, Stdout, Write, stderr, stdin, stdout};
use std::sync::Arc;

use parking_lot::Mutex;
use ratatui::Terminal;
use ratatui::backend::TermionBackend;
use ratatui::termion::event;
use ratatui::termion::input::TermRead as _;
use ratatui::termion::raw::{IntoRawMode as _, RawTerminal};
use ratatui::termion::screen::{AlternateScreen, IntoAlternateScreen as _};
use tokio::sync::mpsc;

use super::screen::Key;

/// Maximum number of queued key presses. Further ones are dropped.
const MAX_KEYS: usize = 32;

/// The alternate screen. Field order matters: the terminal must be restored before a panic message is printed, or the
/// message would disappear with the screen.
pub(super) struct FullScreen<T, W: Write> {
    pub(super) screen: T,
    _panic_message: PanicMessage<W>,
}

type Display = Terminal<TermionBackend<AlternateScreen<RawTerminal<Stdout>>>>;

/// Switches the terminal to raw mode and the alternate screen.
pub(super) fn open() -> std::io::Result<FullScreen<Display, Stderr>> {
    enter(stderr(), || Terminal::new(TermionBackend::new(stdout().into_raw_mode()?.into_alternate_screen()?)))
}

fn enter<T, W: Write>(
    errors: W,
    screen: impl FnOnce() -> std::io::Result<T>,
) -> std::io::Result<FullScreen<T, W>> {
    let message = Arc::<Mutex<String>>::default();
    let panicked = message.clone();
    // The hook is never removed, since the process exits when the screen closes.
    std::panic::set_hook(Box::new(move |panic| *panicked.lock() = panic.to_string()));
    let _panic_message = PanicMessage { message, errors };
    Ok(FullScreen { screen: screen()?, _panic_message })
}

/// Prints the captured panic message, if any, on drop.
struct PanicMessage<W: Write> {
    message: Arc<Mutex<String>>,
    errors: W,
}

impl<W: Write> Drop for PanicMessage<W> {
    fn drop(&mut self) {
        let message = self.message.lock();
        if !message.is_empty() {
            // There is nowhere to report a failed write.
            let _ = writeln!(self.errors, "{message}");
        }
    }
}

pub(super) struct Keys(mpsc::Receiver<Key>);

impl Keys {
    /// Reads keys on a detached thread, since a blocking terminal read cannot be interrupted.
    pub(super) fn read() -> Keys {
        let (sender, receiver) = mpsc::channel(MAX_KEYS);
        std::thread::spawn(move || {
            // An unrecognized escape sequence is also an error, but must not end the loop.
            let gone = |error: &std::io::Error| error.raw_os_error().is_some();
            let keys = stdin().keys().take_while(|key| !key.as_ref().is_err_and(gone));
            for key in keys.filter_map(|key| map_key(key.ok()?)) {
                if let Err(mpsc::error::TrySendError::Closed(_)) = sender.try_send(key) {
                    return;
                }
            }
        });
        Keys(receiver)
    }

    /// Returns the next key, or `None` once the terminal is closed.
    pub(super) async fn next(&mut self) -> Option<Key> {
        self.0.recv().await
    }
}

fn map_key(key: event::Key) -> Option<Key> {
    Some(match key {
        event::Key::Char('q') | event::Key::Esc | event::Key::Ctrl('c' | 'd') => Key::Quit,
        event::Key::Char('\t') | event::Key::Right => Key::Next,
        event::Key::BackTab | event::Key::Left => Key::Previous,
        event::Key::Char('j') | event::Key::Down => Key::Scroll(1),
        event::Key::Char('k') | event::Key::Up => Key::Scroll(-1),
        event::Key::Char(' ') | event::Key::PageDown => Key::Scroll(10),
        event::Key::PageUp => Key::Scroll(-10),
        event::Key::Char(digit @ '1'..='5') => Key::Tab(digit as usize - '1' as usize),
        _ => return None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Captures terminal and stderr output, in order.
    #[derive(Clone, Default)]
    struct Capture(Arc<Mutex<Vec<u8>>>);

    impl Write for Capture {
        fn write(&mut self, part: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(part)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn panic_message_follows_screen_restore() {
        let capture = Capture::default();
        let out = capture.clone();
        let errors = capture.clone();
        let ended = std::thread::spawn(move || {
            let _screen = enter(errors, || out.into_alternate_screen()).unwrap();
            panic!("test panic");
        });
        assert!(ended.join().is_err());
        let _ = std::panic::take_hook();
        let text = String::from_utf8_lossy(&capture.0.lock()).into_owned();
        let back = text.rfind("\x1b[?1049l").expect("the screen is restored");
        assert!(text.rfind("test panic").is_some_and(|at| at > back), "{text:?}");
    }
}
