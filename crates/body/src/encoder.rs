//! The compressor of one response body.

use std::io::{self, Write as _};
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use libdeflater::{CompressionLvl, Compressor};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::filter::{BodyFilter, Chunk, FilterError, Filtered, MAX_CHUNK};
use crate::metadata::remove_trailing_digests;

/// The limit on concurrent encoders, each of which takes up to about 2 MiB for as long as its client reads. Further
/// responses are sent uncompressed.
static ENCODERS: Semaphore = Semaphore::const_new(512);
/// The window of zstd and Brotli: 256 KiB.
const WINDOW_LOG: u32 = 18;
/// The levels at which each format compresses about 100 MB/s or more.
const ZSTD_LEVEL: i32 = 3;
const BROTLI_QUALITY: u32 = 4;
const GZIP_LEVEL: u32 = 4;
/// The level of libdeflate with about the same output size.
const WHOLE_GZIP_LEVEL: i32 = 3;

/// A filter that compresses a body as it streams.
pub struct Encoder {
    /// The compressor, which is `None` once the body has ended.
    format: Option<Format>,
    _permit: SemaphorePermit<'static>,
}

enum Format {
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
    Brotli(Box<brotli::CompressorWriter<Vec<u8>>>),
    /// The streaming encoder is created only if the body turns out to have several chunks. A single chunk goes to
    /// libdeflate, which is faster.
    Gzip(Option<GzEncoder<Vec<u8>>>),
}

impl Encoder {
    /// Creates an encoder for a content coding. Returns `None` if the coding is unknown, or if too many responses are
    /// being compressed.
    pub fn new(coding: &str) -> Option<Encoder> {
        let _permit = ENCODERS.try_acquire().ok()?;
        let format = match coding {
            "zstd" => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL).ok()?;
                encoder.window_log(WINDOW_LOG).ok()?;
                Format::Zstd(encoder)
            }
            "br" => Format::Brotli(Box::new(brotli::CompressorWriter::new(
                Vec::new(),
                4096,
                BROTLI_QUALITY,
                WINDOW_LOG,
            ))),
            "gzip" => Format::Gzip(None),
            _ => return None,
        };
        Some(Encoder { format: Some(format), _permit })
    }

    /// Whether a body of this length takes much less CPU time as one chunk than as several.
    pub fn prefers_whole(&self, length: u64) -> bool {
        matches!(self.format, Some(Format::Gzip(None))) && length <= MAX_CHUNK as u64
    }
}

impl BodyFilter for Encoder {
    fn poll(&mut self, _: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        let Some(mut chunk) = input.split(MAX_CHUNK) else { return Poll::Ready(Ok(None)) };
        let encoded = match chunk.end {
            Some(_) => self.format.take().map(|format| format.finish(&chunk.data)),
            None => self.format.as_mut().map(|format| format.encode(&chunk.data)),
        };
        chunk.data = encoded.and_then(Result::ok).ok_or(FilterError::Internal)?;
        remove_trailing_digests(&mut chunk);
        Poll::Ready(Ok(Some(chunk)))
    }
}

impl Format {
    /// Compresses a chunk and flushes, so that the client can decode all input so far and a stream is never delayed.
    fn encode(&mut self, chunk: &[u8]) -> io::Result<Bytes> {
        let output = match self {
            Format::Zstd(encoder) => {
                encoder.write_all(chunk)?;
                encoder.flush()?;
                encoder.get_mut()
            }
            Format::Brotli(encoder) => {
                encoder.write_all(chunk)?;
                encoder.flush()?;
                encoder.get_mut()
            }
            Format::Gzip(encoder) => {
                let encoder = encoder
                    .get_or_insert_with(|| GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL)));
                encoder.write_all(chunk)?;
                encoder.flush()?;
                encoder.get_mut()
            }
        };
        Ok(std::mem::take(output).into())
    }

    /// Compresses the last chunk, and ends the compressed stream.
    fn finish(self, chunk: &[u8]) -> io::Result<Bytes> {
        let output = match self {
            Format::Zstd(mut encoder) => {
                encoder.write_all(chunk)?;
                encoder.finish()?
            }
            Format::Brotli(mut encoder) => {
                encoder.write_all(chunk)?;
                encoder.into_inner()
            }
            Format::Gzip(None) => gzip_whole(chunk)?,
            Format::Gzip(Some(mut encoder)) => {
                encoder.write_all(chunk)?;
                encoder.finish()?
            }
        };
        Ok(output.into())
    }
}

fn gzip_whole(body: &[u8]) -> io::Result<Vec<u8>> {
    let mut compressor = Compressor::new(CompressionLvl::new(WHOLE_GZIP_LEVEL).unwrap_or_default());
    let mut output = vec![0; compressor.gzip_compress_bound(body.len())];
    let length = compressor.gzip_compress(body, &mut output).map_err(io::Error::other)?;
    output.truncate(length);
    Ok(output)
}
