//! File contents in messages: escaped, and without passwords.

use piko_units::Secret;
use piko_units::text::is_control;

/// Escapes control characters and invisible ones, so that text from a file stays on one line of a terminal.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        let is_invisible = matches!(c, '\u{A0}' | '\u{200B}'..='\u{200D}' | '\u{202F}' | '\u{FEFF}');
        if is_control(c) || is_invisible {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes a message, and redacts the user and password of the URLs that it quotes.
pub(crate) fn shown(message: &str) -> String {
    let redact = |part: &str| {
        let (scheme, rest) = part.split_once("://")?;
        let (credentials, host) = rest.rsplit_once('@')?;
        // An OCI reference has its digest there.
        let is_value = !scheme.contains(' ') && credentials.contains(':') && !host.starts_with("sha256:");
        is_value.then(|| format!("{scheme}://{}@{host}", Secret::SHOWN))
    };
    let parts: Vec<_> =
        message.split('"').map(|part| redact(part).unwrap_or_else(|| part.to_owned())).collect();
    escape(&parts.join("\""))
}
