//! Field formatting for text logs. Untrusted input cannot end a line or control the terminal.

use std::fmt::{self, Debug, Write};

use piko_units::text::is_control;
use tracing::field::Field;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

/// Like tracing's default field format, but escapes all control characters. The default leaves line breaks in messages,
/// and every control character in values.
pub(super) fn fields() -> impl for<'w> FormatFields<'w> + 'static {
    debug_fn(field).delimited(" ")
}

fn field(to: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> fmt::Result {
    match field.name() {
        // Metadata from the `log` crate, which is already in the line.
        name if name.starts_with("log.") => return Ok(()),
        "message" => {}
        name if to.has_ansi_escapes() => write!(to, "\x1b[3m{name}\x1b[0m\x1b[2m=\x1b[0m")?,
        name => write!(to, "{name}=")?,
    }
    write!(Escaped(to), "{value:?}")
}

struct Escaped<'a, 'w>(&'a mut Writer<'w>);

impl Write for Escaped<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for char in text.chars() {
            put(self.0, char)?;
        }
        Ok(())
    }
}

/// Writes a character, escaping control characters.
pub(super) fn put(to: &mut impl Write, char: char) -> fmt::Result {
    match char {
        '\n' => to.write_str("\\n"),
        '\r' => to.write_str("\\r"),
        '\t' => to.write_str("\\t"),
        char if is_control(char) => write!(to, "\\u{:04x}", u32::from(char)),
        char => to.write_char(char),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::layer::SubscriberExt as _;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// A line break in a plugin's message must not forge a log line of the node.
    #[test]
    fn untrusted_input_cannot_forge_a_line() {
        let lines = Lines::default();
        let to = lines.clone();
        let layer =
            tracing_subscriber::fmt::layer().with_writer(move || to.clone()).fmt_fields(super::fields());
        let log =
            tracing_subscriber::registry().with(layer.without_time().with_target(false).with_ansi(false));
        let evil = "a\n WARN forged\u{1b}[2J\u{202e}";
        tracing::subscriber::with_default(log, || tracing::info!(code = 1, path = %evil, "{evil}"));
        let line = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        let evil = "a\\n WARN forged\\u001b[2J\\u202e";
        assert_eq!(line, format!(" INFO {evil} code=1 path={evil}\n"));
    }
}
