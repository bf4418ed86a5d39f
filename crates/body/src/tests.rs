#![allow(clippy::unwrap_used, reason = "a test may panic")]

use bytes::Bytes;
use http::HeaderMap;

use crate::{BodyFilter, BodyStream, Decoder, Encoder, FilterError, MAX_CHUNK, metadata};

/// Passes `input` through a filter in chunks of `size` bytes, followed by digest trailers that it must remove.
async fn filter(
    filter: impl BodyFilter + 'static,
    input: &[u8],
    size: usize,
) -> Result<Vec<Bytes>, FilterError> {
    let mut stream = BodyStream::default();
    let mut chunks = input.chunks(size);
    let mut output = Vec::new();
    stream.transform(filter);
    while !stream.is_complete() {
        if stream.run_filters().await? {
            output.push(stream.take_data());
        } else if let Some(chunk) = chunks.next() {
            stream.push(Bytes::copy_from_slice(chunk));
        } else {
            stream.close(Some(HeaderMap::from_iter(metadata::DIGESTS.map(|name| (name, 1.into())))));
        }
    }
    assert!(stream.is_empty() || input.is_empty(), "digests remain");
    Ok(output)
}

#[tokio::test]
async fn every_coding_decodes_in_bounded_steps_and_detects_truncation() {
    let text = "a line\n".repeat(50_000).into_bytes();
    for coding in ["gzip", "br", "zstd"] {
        let encoded = filter(Encoder::new(coding).unwrap(), &text, 100_000).await.unwrap().concat();
        let decode = async |input: &[u8], size| filter(Decoder::new(coding).unwrap(), input, size).await;
        for size in [1, 7, usize::MAX] {
            let decoded = decode(&encoded, size).await.unwrap();
            assert!(
                decoded.concat() == text && decoded.iter().all(|chunk| chunk.len() <= MAX_CHUNK),
                "{coding}"
            );
            assert!(decode(&encoded[..encoded.len() - 2], size).await.is_err(), "{coding}");
        }
        assert_eq!(decode(b"", 1).await.unwrap().concat(), b"");
    }
}

#[test]
fn a_large_buffer_stays_in_place() {
    let mut stream = BodyStream::default();
    let chunk = Bytes::from(vec![1; MAX_CHUNK]);
    stream.buffer(16 << 20, drop);
    let mut starts = Vec::new();
    for _ in 0..256 {
        stream.push(chunk.clone());
        starts.push(stream.ready().as_ptr());
    }
    let whole = stream.take_data();
    assert!(starts[10..].iter().all(|start| *start == whole.as_ptr()));
}

#[tokio::test]
async fn a_body_that_arrives_whole_is_valid_gzip() {
    for length in [0, 1, MAX_CHUNK, MAX_CHUNK + 1] {
        let body: Bytes = (0..length).map(|at| (at * at / 7) as u8).collect();
        let mut stream = BodyStream::complete(body.clone());
        stream.transform(Encoder::new("gzip").unwrap());
        while stream.run_filters().await.unwrap() {}
        assert_eq!(filter(Decoder::new("gzip").unwrap(), stream.ready(), 100).await.unwrap().concat(), body);
    }
}
