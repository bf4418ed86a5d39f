//! Heads and bodies for `proxy/fuzz.rs`, without a connection.

use bytes::BytesMut;
use pingora_http::RequestHeader;

use super::body::Body;
use super::head::Reader;
use crate::downstream::exchange::BodyChunk;
use piko_wire::framing::Framing;

/// Far above what a fuzzer makes.
const MAX_HEADER_BYTES: usize = 128 << 10;

/// A whole head, and where it ends.
pub(crate) fn head(input: &[u8]) -> Option<(RequestHeader, usize)> {
    let mut read = BytesMut::from(input);
    let head = Reader::default().take(&mut read, MAX_HEADER_BYTES).ok()??;
    Some((head, input.len() - read.len()))
}

/// A whole chunked body, and what follows it.
pub(crate) fn body(input: &[u8], step: usize) -> Option<(Vec<u8>, Vec<u8>)> {
    let (mut body, mut read, mut data) = (Body::new(Framing::Open), BytesMut::new(), Vec::new());
    let mut chunks = input.chunks(step);
    while !body.is_done() {
        match body.take(&mut read).ok()? {
            Some(BodyChunk::Data(chunk)) => data.extend_from_slice(&chunk),
            Some(BodyChunk::Trailers(_) | BodyChunk::End) => {}
            None => read.extend_from_slice(chunks.next()?),
        }
    }
    chunks.for_each(|chunk| read.extend_from_slice(chunk));
    Some((data, read.to_vec()))
}
