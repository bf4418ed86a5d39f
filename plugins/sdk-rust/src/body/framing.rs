//! Transforms that receive whole lines or server-sent events, wherever the chunks end.

use std::mem::take;

use super::{Chunk, IS_FINISHED};
use crate::{Request, Result};

/// The size limit of a line or an event, which bounds what a peer can make the plugin hold. It equals the default limit
/// of one chunk's output.
const MAX_HELD: usize = 1 << 20;
const BOM: &[u8] = "\u{feff}".as_bytes();

/// Makes a transform for `transform_body` that calls `transform` with each line, and sends the bytes that it returns in
/// place of the line.
///
/// A line includes its `\n` or `\r\n`, which the last line may lack. A line of more than 1 MiB fails the transform.
pub fn lines(
    mut transform: impl FnMut(&Request, Vec<u8>) -> Result<Vec<u8>>,
) -> impl FnMut(&Request, Chunk) -> Result<Vec<u8>> {
    let mut held = Vec::new();
    move |request, chunk| {
        let mut output = Vec::new();
        for part in chunk.data.split_inclusive(|byte| *byte == b'\n') {
            if IS_FINISHED.get() {
                break;
            }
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

/// Makes a transform for `transform_body` that calls `transform` with each server-sent event, and sends the bytes that
/// it returns in place of the event.
///
/// `transform` also receives blocks of comments, and a last event that lacks its blank line. CR and CRLF become LF.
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
    let mut last_was_cr = false;
    move |request, chunk| {
        let mut output = Vec::new();
        for part in chunk.data.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            if IS_FINISHED.get() {
                break;
            }

            // A CR ends its line at once, because waiting for an LF would delay the event.
            let completes_crlf = last_was_cr && part == b"\n";
            last_was_cr = part.ends_with(b"\r");
            if completes_crlf {
                continue;
            }

            hold(&mut held, part, "a server-sent event")?;
            if let Some(last @ b'\r') = held.last_mut() {
                *last = b'\n';
            }
            if held == b"\n" {
                // A blank line that ends no event passes through.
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

/// Appends `part` to the incomplete line or event in `held`. `unit` names which of the two it is, for the error.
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

    /// Returns the last value of a field, such as `event` or `id`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().rev().find_map(|line| value(line, name))
    }

    /// Returns the values of all `data` fields, joined with `\n`.
    pub fn data(&self) -> Option<String> {
        let values: Vec<_> = self.0.lines().filter_map(|line| value(line, "data")).collect();
        if values.is_empty() { None } else { Some(values.join("\n")) }
    }

    /// Replaces the data, which may have several lines. Other fields and comments stay.
    pub fn set_data(&mut self, data: &str) {
        let others = self.0.lines().filter(|line| !line.is_empty() && value(line, "data").is_none());
        let mut text: String = others.flat_map(|line| [line, "\n"]).collect();
        for line in data.replace("\r\n", "\n").split(['\r', '\n']) {
            text.extend(["data: ", line, "\n"]);
        }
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

/// Returns the value in `line` if the line is the field `name`.
fn value<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (field, value) = line.split_once(':').unwrap_or((line, ""));
    if field != name {
        return None;
    }
    Some(value.strip_prefix(' ').unwrap_or(value))
}
