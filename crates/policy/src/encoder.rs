//! The compressor of one response body.

use std::io::{self, Write as _};

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::config::ContentCoding;

/// Each takes up to about 2 MiB for as long as its client reads. Further responses are sent uncompressed.
static ENCODERS: Semaphore = Semaphore::const_new(512);
/// The window of zstd and Brotli: 256 KiB.
const WINDOW_LOG: u32 = 18;
/// The levels at which each format compresses about 100 MB/s or more.
const ZSTD_LEVEL: i32 = 3;
const BROTLI_QUALITY: u32 = 4;
const GZIP_LEVEL: u32 = 4;

/// Compresses a body as it streams.
pub struct Encoder {
    format: Format,
    _permit: SemaphorePermit<'static>,
}

enum Format {
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
    Brotli(Box<brotli::CompressorWriter<Vec<u8>>>),
    Gzip(flate2::write::GzEncoder<Vec<u8>>),
}

impl Encoder {
    /// Returns `None` if too many responses are being compressed.
    pub(crate) fn new(coding: ContentCoding) -> Option<Encoder> {
        let _permit = ENCODERS.try_acquire().ok()?;
        let format = match coding {
            ContentCoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL).ok()?;
                encoder.window_log(WINDOW_LOG).ok()?;
                Format::Zstd(encoder)
            }
            ContentCoding::Br => Format::Brotli(Box::new(brotli::CompressorWriter::new(
                Vec::new(),
                4096,
                BROTLI_QUALITY,
                WINDOW_LOG,
            ))),
            ContentCoding::Gzip => {
                Format::Gzip(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL)))
            }
        };
        Some(Encoder { format, _permit })
    }

    /// Compresses a chunk. The result lets the client decode all input so far, so that a stream is never delayed.
    ///
    /// # Errors
    /// If the compressor cannot allocate memory.
    pub fn encode(&mut self, chunk: &[u8]) -> io::Result<Bytes> {
        if chunk.is_empty() {
            return Ok(Bytes::new());
        }
        let output = match &mut self.format {
            Format::Zstd(encoder) => {
                encoder.write_all(chunk).and_then(|()| encoder.flush()).map(|()| encoder.get_mut())
            }
            Format::Brotli(encoder) => {
                encoder.write_all(chunk).and_then(|()| encoder.flush()).map(|()| encoder.get_mut())
            }
            Format::Gzip(encoder) => {
                encoder.write_all(chunk).and_then(|()| encoder.flush()).map(|()| encoder.get_mut())
            }
        };
        Ok(std::mem::take(output?).into())
    }

    /// Compresses the last chunk, and ends the format's stream.
    ///
    /// # Errors
    /// As [`Encoder::encode`].
    pub fn finish(self, chunk: &[u8]) -> io::Result<Bytes> {
        let output = match self.format {
            Format::Zstd(mut encoder) => encoder.write_all(chunk).and_then(|()| encoder.finish()),
            Format::Brotli(mut encoder) => encoder.write_all(chunk).map(|()| encoder.into_inner()),
            Format::Gzip(mut encoder) => encoder.write_all(chunk).and_then(|()| encoder.finish()),
        };
        output.map(Bytes::from)
    }
}
