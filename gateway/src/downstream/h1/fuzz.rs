//! Connectionless parser entry points for `proxy/fuzz.rs`.

use bytes::BytesMut;
use piko_wire::framing::Framing;
use piko_wire::http1::body::Decoder;
use pingora_http::RequestHeader;

use super::body::take;
use super::head::Reader;
use crate::downstream::exchange::BodyChunk;

/// A header limit that is well above the size of fuzzer inputs.
const MAX_HEADER_BYTES: usize = 128 << 10;

/// Parses a complete head and returns it with its length.
pub(crate) fn head(input: &[u8]) -> Option<(RequestHeader, usize)> {
    let mut read = BytesMut::from(input);
    let head = Reader::default().take(&mut read, MAX_HEADER_BYTES).ok()??;
    Some((head, input.len() - read.len()))
}

/// Decodes a complete chunked body, `step` bytes at a time. Returns the data and the remaining input.
pub(crate) fn body(input: &[u8], step: usize) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut body = Decoder::new(Framing::Open);
    let mut read = BytesMut::new();
    let mut data = Vec::new();
    let mut chunks = input.chunks(step);
    while !body.is_done() {
        match take(&mut body, &mut read).ok()? {
            Some(BodyChunk::Data(chunk)) => data.extend_from_slice(&chunk),
            Some(BodyChunk::Trailers(_) | BodyChunk::End) => {}
            None => read.extend_from_slice(chunks.next()?),
        }
    }
    for chunk in chunks {
        read.extend_from_slice(chunk);
    }
    Some((data, read.to_vec()))
}
