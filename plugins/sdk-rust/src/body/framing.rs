//! Transforms that receive whole lines or server-sent events, wherever the chunks end.

use std::mem::{replace, take};

use super::{Chunk, IS_FINISHED};
use crate::{Request, Result};

/// Bounds what a peer can make the plugin hold. It is also the default limit of one chunk's output.
const MAX_HELD: usize = 1 << 20;
const BOM: &[u8] = "\u{feff}".as_bytes();

/// Adapts a function of one line for `transform_body`. It returns the bytes to send in place of the line.
///
/// A line includes its `\n` or `\r\n`, which the last may lack. One of more than 1 MiB fails the transform.
pub fn lines(
    mut transform: impl FnMut(&Request, Vec<u8>) -> Result<Vec<u8>>,
) -> impl FnMut(&Request, Chunk) -> Result<Vec<u8>> {
    let mut held = Vec::new();
    move |request, chunk| {
        let mut output = Vec::new();
        for part in chunk.data.split_inclusive(|byte| *byte == b'\n').take_while(|_| !IS_FINISHED.get()) {
            hold(&mut held, part, "a line")?;
            if held.ends_with(b"\n") {
                output.extend(transform(request, take(&mut held))?);
            }
        }
        if chunk.end && !held.is_empty() {
            output.extend(transform(request, take(&mut held))?);
        }
        Ok(output)
    }
}

/// Adapts a function of one server-sent event for `transform_body`. It returns the bytes to send in place of the event.
///
/// The function also receives blocks of comments, and a last event that lacks its blank line. CR and CRLF become LF.
/// An event of more than 1 MiB fails the transform.
///
/// ```
/// use piko_plugin_sdk::{Request, ResponseHead, body, mock};
///
/// let shout = body::events(|_, mut event| {
///     if let Some(data) = event.data() {
///         event.set_data(&data.to_uppercase());
///     }
///     Ok(event.into())
/// });
/// ResponseHead::new(200).transform_body(shout).unwrap();
/// assert_eq!(mock::transform(&Request::get("/"), &["data: h", "i\n\n"]).unwrap().concat(), b"data: HI\n\n");
/// ```
pub fn events(
    mut transform: impl FnMut(&Request, Event) -> Result<Vec<u8>>,
) -> impl FnMut(&Request, Chunk) -> Result<Vec<u8>> {
    let mut held = Vec::new();
    let mut follows_cr = false;
    move |request, chunk| {
        let mut output = Vec::new();
        let parts = chunk.data.split_inclusive(|byte| matches!(byte, b'\r' | b'\n'));
        for part in parts.take_while(|_| !IS_FINISHED.get()) {
            // A CR ends its line at once, because waiting for an LF would delay the event.
            if replace(&mut follows_cr, part.ends_with(b"\r")) && part == b"\n" {
                continue;
            }
            hold(&mut held, part, "a server-sent event")?;
            if let Some(last @ b'\r') = held.last_mut() {
                *last = b'\n';
            }
            if held == b"\n" {
                output.append(&mut held);
            } else if held.ends_with(b"\n\n") {
                output.extend(transform(request, Event::decode(&take(&mut held)))?);
            }
        }
        if chunk.end && !held.is_empty() {
            output.extend(transform(request, Event::decode(&take(&mut held)))?);
        }
        Ok(output)
    }
}

fn hold(held: &mut Vec<u8>, part: &[u8], unit: &str) -> Result<()> {
    if held.len() + part.len() > MAX_HELD {
        return Err(format!("{unit} exceeds 1 MiB; transform this body by chunk").into());
    }
    held.extend_from_slice(part);
    Ok(())
}

/// A server-sent event (HTML Standard, section 9.2.6). `into()` returns its bytes.
#[derive(Debug, Clone)]
pub struct Event(String);

impl Event {
    fn decode(bytes: &[u8]) -> Event {
        Event(String::from_utf8_lossy(bytes.strip_prefix(BOM).unwrap_or(bytes)).into_owned())
    }

    /// The last value of a field, such as `event` or `id`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().rev().find_map(|line| value(line, name))
    }

    /// The values of all `data` fields, joined with `\n`.
    pub fn data(&self) -> Option<String> {
        let values: Vec<_> = self.0.lines().filter_map(|line| value(line, "data")).collect();
        (!values.is_empty()).then(|| values.join("\n"))
    }

    /// Replaces the data, which may have several lines. Other fields and comments stay.
    pub fn set_data(&mut self, data: &str) {
        let others = self.0.lines().filter(|line| !line.is_empty() && value(line, "data").is_none());
        let mut text: String = others.flat_map(|line| [line, "\n"]).collect();
        text.extend(data.replace("\r\n", "\n").split(['\r', '\n']).flat_map(|line| ["data: ", line, "\n"]));
        // Clients discard a truncated event, so it must not become complete.
        if self.0.ends_with("\n\n") {
            text.push('\n');
        }
        self.0 = text;
    }
}

impl From<Event> for Vec<u8> {
    fn from(event: Event) -> Vec<u8> {
        event.0.into_bytes()
    }
}

fn value<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (field, value) = line.split_once(':').unwrap_or((line, ""));
    (field == name).then(|| value.strip_prefix(' ').unwrap_or(value))
}
