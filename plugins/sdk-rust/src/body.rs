//! Bodies that are transformed as they stream. [`lines`] and [`events`] create a transform, and the other functions
//! work only inside one.
//!
//! ```
//! use piko_plugin_sdk::{Request, ResponseHead, mock};
//!
//! let response = ResponseHead::new(200);
//! response.transform_body(|_, chunk| Ok(chunk.data.to_ascii_uppercase())).unwrap();
//! assert_eq!(mock::transform(&Request::get("/"), &["a", "b"]).unwrap(), [b"A", b"B"]);
//! ```

mod framing;

use std::cell::Cell;

pub use framing::{Event, events, lines};

use crate::error::edit;
use crate::response::text;
use crate::{EditError, Request, Result, sys};

/// A part of a body. Its boundaries are arbitrary: they may split a line or a UTF-8 sequence.
#[non_exhaustive]
pub struct Chunk {
    /// The chunk's bytes, of which there are at most 64 KiB.
    pub data: Vec<u8>,
    /// Whether this is the body's last chunk. If so, the transform must return everything that it has held back.
    pub end: bool,
}

type Transform = Box<dyn FnMut(&Request, Chunk) -> Result<Vec<u8>>>;

thread_local! {
    /// The registered transform. One slot is enough, because the node reserves this instance for one body.
    static TRANSFORM: Cell<Option<Transform>> = const { Cell::new(None) };
    /// Whether [`finish`] was called for the current chunk.
    static IS_FINISHED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn register(transform: impl FnMut(&Request, Chunk) -> Result<Vec<u8>> + 'static) {
    TRANSFORM.set(Some(Box::new(transform)));
}

/// Passes one chunk through the registered transform, and drops the transform after the last chunk.
pub(crate) fn run(request: &Request, data: Vec<u8>, end: bool) -> Result<Vec<u8>> {
    let mut transform = TRANSFORM.take().ok_or("no hook has called transform_body")?;
    IS_FINISHED.set(false);
    let output = transform(request, Chunk { data, end });
    TRANSFORM.set(if end { None } else { Some(transform) });
    output
}

/// Ends the body after this chunk's output, as if it were complete. The rest of the input is discarded.
pub fn finish() -> Result<(), EditError> {
    edit("finish", "", sys::body::finish())?;
    IS_FINISHED.set(true);
    Ok(())
}

/// Returns the trailers, which arrive with the last chunk.
pub fn trailers() -> Vec<(String, String)> {
    sys::body::trailers().into_iter().map(|(name, value)| (name, text(value))).collect()
}

/// Replaces all values of a trailer. Edits count only with the chunk that ends the body.
pub fn set_trailer(name: &str, value: impl AsRef<[u8]>) -> Result<(), EditError> {
    edit("set_trailer", name, sys::body::set_trailer(name, value.as_ref()))
}

/// Removes all values of a trailer.
pub fn remove_trailer(name: &str) -> Result<(), EditError> {
    edit("remove_trailer", name, sys::body::remove_trailer(name))
}
