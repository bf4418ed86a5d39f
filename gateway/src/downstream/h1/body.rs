//! The request body decoder, with the node's chunk and error types.

use bytes::BytesMut;
use piko_wire::framing::Framing;
use piko_wire::http1::body::{BodyError, Chunk, Decoder};

use crate::downstream::exchange::BodyChunk;
use crate::error::Failure;

/// Decoder state for the remainder of a body.
#[derive(Debug, Default)]
pub(crate) enum Body {
    /// No request has started, or an upgraded connection has closed.
    #[default]
    Done,
    Framed(Decoder),
    /// After a 101: raw bytes until the connection closes.
    Raw,
}

impl Body {
    pub(crate) fn new(framing: Framing) -> Body {
        Body::Framed(Decoder::new(framing))
    }

    pub(crate) fn is_done(&self) -> bool {
        self.left() == 0
    }

    /// Read size hint: the bytes known to be outstanding.
    pub(crate) fn left(&self) -> u64 {
        match self {
            Body::Done => 0,
            Body::Framed(decoder) => decoder.left(),
            Body::Raw => u64::MAX,
        }
    }

    /// Takes the next chunk from `read`. Returns `None` if more input is needed.
    pub(crate) fn take(&mut self, read: &mut BytesMut) -> Result<Option<BodyChunk>, Failure> {
        let chunk = match self {
            Body::Done => Ok(Some(Chunk::End)),
            Body::Framed(decoder) => decoder.take(read),
            Body::Raw => Decoder::Raw.take(read),
        };
        match chunk {
            Ok(None) => Ok(None),
            Ok(Some(Chunk::Data(data))) => Ok(Some(BodyChunk::Data(data))),
            Ok(Some(Chunk::Trailers(trailers))) => Ok(Some(BodyChunk::Trailers(trailers))),
            Ok(Some(Chunk::End)) => Ok(Some(BodyChunk::End)),
            Err(BodyError::Malformed) => Err(Failure::BadRequest),
            Err(BodyError::TrailersTooLarge) => Err(Failure::HeadersTooLarge),
        }
    }
}
