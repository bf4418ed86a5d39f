//! Request body decoding, with the node's chunk and error types.

use bytes::BytesMut;
use piko_wire::http1::body::{BodyError, Chunk, Decoder};

use crate::downstream::exchange::BodyChunk;
use piko_policy::Failure;

/// Takes the next chunk from `read`. Returns `None` if more input is needed.
pub(super) fn take(decoder: &mut Decoder, read: &mut BytesMut) -> Result<Option<BodyChunk>, Failure> {
    match decoder.take(read) {
        Ok(None) => Ok(None),
        Ok(Some(Chunk::Data(data))) => Ok(Some(BodyChunk::Data(data))),
        Ok(Some(Chunk::Trailers(trailers))) => Ok(Some(BodyChunk::Trailers(trailers))),
        Ok(Some(Chunk::End)) => Ok(Some(BodyChunk::End)),
        Err(BodyError::Malformed) => Err(Failure::BadRequest),
        Err(BodyError::TrailersTooLarge) => Err(Failure::HeadersTooLarge),
    }
}
