//! The decoding of bodies for a plugin that does not handle content codings itself.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE};
use http::{HeaderMap, StatusCode};
use piko_body::{BodyFilter, BodyStream, Chunk, Decoder, Filtered, metadata};

use super::body::ReadBody as _;
use crate::call::failure::Failed;
use crate::call::subject::Seen;
use crate::contract::head::ResponseHead;
use crate::node::shared::Cause;
use crate::version::Version;

/// A decoder whose failure is logged and counted as the plugin's.
pub(super) struct PluginDecoder {
    decoder: Decoder,
    plugin: Arc<Version>,
}

impl BodyFilter for PluginDecoder {
    fn poll(&mut self, cx: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        let output = self.decoder.poll(cx, input);
        if let Poll::Ready(Err(_)) = output {
            self.plugin.record(&Failed::new(Cause::Error, "the body does not match its content-encoding"));
        }
        output
    }
}

/// Returns the decoder for a message, unless the message is plain or the plugin has read its coding.
pub(super) fn decoder(
    plugin: &Arc<Version>,
    headers: &HeaderMap,
    seen: Seen,
) -> Result<Option<PluginDecoder>, Failed> {
    if seen.coding {
        return Ok(None);
    }
    let Some(coding) = metadata::coding(headers) else { return Ok(None) };
    let unknown = || Failed::new(Cause::Error, format!("cannot decode the content-encoding {coding:.40}"));
    let decoder = Decoder::new(&coding).ok_or_else(unknown)?;
    Ok(Some(PluginDecoder { decoder, plugin: plugin.clone() }))
}

pub(super) fn can_decode(headers: &HeaderMap) -> bool {
    metadata::coding(headers).is_some_and(|coding| Decoder::supports(&coding))
}

/// Returns the head that the service would have sent without `Accept-Encoding` and, if `is_range`, without `Range`.
pub(super) fn head(response: &ResponseHead, is_range: bool) -> ResponseHead {
    let mut head = response.clone();
    let headers = Arc::make_mut(&mut head.headers);
    headers.remove(CONTENT_LENGTH);
    if is_range {
        head.status = StatusCode::OK;
        let range = headers.remove(CONTENT_RANGE);
        let length = range.and_then(|range| range.to_str().ok()?.rsplit_once('/')?.1.parse::<u64>().ok());
        if let Some(length) = length {
            headers.insert(CONTENT_LENGTH, length.into());
        }
    }
    if can_decode(headers) {
        headers.remove(CONTENT_ENCODING);
    }
    head
}

pub(super) fn undecodable() -> Failed {
    Failed::new(
        Cause::Error,
        "cannot get a plain body: its content-encoding is unknown or invalid, or it decodes to more than max_body",
    )
}

/// Returns the headers and the body of a whole response without its coding. Returns `None` if the body cannot be
/// decoded, or decodes to more than `max` bytes.
pub(super) async fn decode(
    headers: &HeaderMap,
    encoded: Bytes,
    max: usize,
) -> Option<(Arc<HeaderMap>, Bytes)> {
    let mut headers = headers.clone();
    let mut stream = BodyStream::complete(encoded);
    let decoder = Decoder::new(&metadata::coding(&headers)?)?;
    stream.transform(decoder);
    stream.buffer(max, drop);
    let body = stream.read(max).await.ok()?;
    headers.remove(CONTENT_ENCODING);
    headers.insert(CONTENT_LENGTH, body.len().into());
    Some((Arc::new(headers), body))
}
