//! Plain bytes for a plugin that does not handle content codings itself.

use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use piko_body::{BodyStream, Decoder, metadata};

use super::body::ReadBody as _;
use crate::call::failure::Failed;
use crate::call::subject::Seen;
use crate::node::shared::Cause;

/// The decoder for a message, unless it is plain or the plugin has read its coding.
pub(super) fn decoder(headers: &HeaderMap, seen: Seen) -> Result<Option<Decoder>, Failed> {
    let coding = metadata::coding(headers).filter(|_| !seen.coding);
    let unknown =
        |coding: &str| Failed::new(Cause::Error, format!("cannot decode the content-encoding {coding:.40}"));
    coding.map(|coding| Decoder::new(&coding).ok_or_else(|| unknown(&coding))).transpose()
}

pub(super) fn undecodable() -> Failed {
    Failed::new(
        Cause::Error,
        "cannot get a plain body: its content-encoding is unknown or invalid, or it decodes to more than max_body",
    )
}

/// A whole encoded response as it would be without its coding, unless that exceeds `max` bytes.
pub(super) async fn decode(
    headers: &HeaderMap,
    encoded: Bytes,
    max: usize,
) -> Option<(Arc<HeaderMap>, Bytes)> {
    let (mut headers, mut stream) = (headers.clone(), BodyStream::complete(encoded));
    stream.transform(Decoder::new(&metadata::coding(&headers)?)?);
    stream.buffer(max, drop);
    let body = stream.read(max).await.ok()?;
    headers.remove(CONTENT_ENCODING);
    headers.insert(CONTENT_LENGTH, body.len().into());
    Some((Arc::new(headers), body))
}
