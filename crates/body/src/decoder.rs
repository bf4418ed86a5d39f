//! The decompressor of one body. Each step has a bounded output, however well the input is compressed.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Buf as _;
use parking_lot::Mutex;

use crate::filter::{BodyFilter, Chunk, FilterError, Filtered, MAX_CHUNK};
use crate::metadata::remove_trailing_digests;

/// The largest window of the `zstd` content coding: 8 MiB (RFC 9659).
const MAX_WINDOW_LOG: u32 = 23;
/// The first seven bits of Brotli's large-window variant, which is not the `br` coding and may take 1 GiB.
const LARGE_WINDOW: u8 = 0x11;

/// A filter that decompresses a body as it streams.
pub struct Decoder {
    reader: Box<dyn Read + Send + Sync>,
    source: Source,
    is_brotli: bool,
    is_deflate: bool,
    has_started: bool,
    needs_input: bool,
}

/// The input of a decompressor, which [`Decoder`] refills. Reading it while it is empty fails with `WouldBlock`.
#[derive(Clone, Default)]
struct Source(Arc<Mutex<Chunk>>);

impl Read for Source {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let input = &mut *self.0.lock();
        if input.is_empty() {
            Err(ErrorKind::WouldBlock.into())
        } else {
            (&mut input.data).reader().read(out)
        }
    }
}

impl Decoder {
    /// Whether [`Decoder::new`] knows this content coding.
    pub fn supports(coding: &str) -> bool {
        matches!(coding, "gzip" | "x-gzip" | "deflate" | "br" | "zstd")
    }

    /// Creates a decoder for a content coding. Returns `None` if the coding is unknown.
    pub fn new(coding: &str) -> Option<Decoder> {
        let source = Source::default();
        let reader: Box<dyn Read + Send + Sync> = match coding {
            "gzip" | "x-gzip" => Box::new(flate2::read::MultiGzDecoder::new(source.clone())),
            "deflate" => Box::new(flate2::read::ZlibDecoder::new(source.clone())),
            "br" => Box::new(brotli::Decompressor::new(source.clone(), MAX_CHUNK)),
            "zstd" => {
                let mut decoder = zstd::Decoder::new(source.clone()).ok()?;
                decoder.window_log_max(MAX_WINDOW_LOG).ok()?;
                Box::new(decoder)
            }
            _ => return None,
        };
        Some(Decoder {
            reader,
            source,
            is_brotli: coding == "br",
            is_deflate: coding == "deflate",
            has_started: false,
            needs_input: true,
        })
    }

    /// Tells the variants of a coding apart by the body's first byte.
    fn detect_variant(&mut self, first: u8) -> Result<(), FilterError> {
        if self.is_brotli && first & 0x7f == LARGE_WINDOW {
            return Err(FilterError::Plugin);
        }
        // Some servers omit the zlib header (RFC 9110, section 8.4.1.2).
        if self.is_deflate && first & 0x0f != 8 {
            self.reader = Box::new(flate2::read::DeflateDecoder::new(self.source.clone()));
        }
        Ok(())
    }
}

impl BodyFilter for Decoder {
    fn poll(&mut self, _: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        if self.needs_input {
            let Some(chunk) = input.split(MAX_CHUNK) else { return Poll::Ready(Ok(None)) };
            if !self.has_started {
                self.has_started = true;
                // An empty body has nothing to decode.
                let Some(&first) = chunk.data.first() else { return Poll::Ready(Ok(Some(chunk))) };
                self.detect_variant(first)?;
            }
            *self.source.0.lock() = chunk;
        }

        let mut buffer = vec![0; MAX_CHUNK];
        let mut output = Chunk::default();
        match self.reader.read(&mut buffer) {
            Ok(0) => output.end = self.source.0.lock().end.take(),
            Ok(read) => output.data = bytes::Bytes::copy_from_slice(&buffer[..read]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return Poll::Ready(Err(FilterError::Plugin)),
        }
        self.needs_input = output.is_empty();
        remove_trailing_digests(&mut output);
        Poll::Ready(Ok(Some(output)))
    }
}
