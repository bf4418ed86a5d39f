//! `compress`: which responses are compressed, and with which content coding.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use piko_units::Invalid;
use piko_wire::headers::has_token;
use pingora_http::{RequestHeader, ResponseHeader};

use crate::config::{CompressSettings, ContentCoding};
use crate::encoder::Encoder;
use crate::head::add_vary;
use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source};

/// Some intermediaries buffer a compressed event stream, so a pattern does not match it.
const EVENT_STREAM: &str = "text/event-stream";
/// They describe the uncompressed bytes.
const STALE_HEADERS: [HeaderName; 6] = [
    header::CONTENT_LENGTH,
    header::ACCEPT_RANGES,
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-md5"),
];

pub(crate) struct Compress {
    rule: Rule,
    /// `None` overrides a wider entry.
    settings: Option<CompressSettings>,
}

impl Compile for Compress {
    fn compile(source: &mut Source<'_>) -> Result<Option<Compress>, Invalid> {
        Ok(source.config.compress.as_ref().map(|config| {
            let settings = config.settings();
            let names = |settings: &CompressSettings| {
                Vec::from_iter(settings.encodings.iter().map(|coding| coding.name()))
            };
            let summary = settings.as_ref().map_or("off".to_owned(), |settings| names(settings).join(", "));
            Compress { rule: source.rule("compress", summary), settings }
        }))
    }
}

impl PolicyStep for Compress {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.rule]
    }

    fn sets_compression(&self) -> bool {
        true
    }

    fn compress(&self, request: &RequestHeader, response: &mut ResponseHeader) -> Option<Encoder> {
        let settings = self.settings.as_ref()?;
        if response.status == StatusCode::NOT_MODIFIED {
            // It repeats the headers of the response that the client has (RFC 9110, section 15.4.5).
            add_vary(response, "accept-encoding");
            let has_weak = |tag: &HeaderValue| {
                text(&request.headers, header::IF_NONE_MATCH).contains(tag.to_str().unwrap_or("?"))
            };
            if let Some(tag) = weak_etag(response).filter(has_weak) {
                let _ = response.insert_header(header::ETAG, tag);
            }
            return None;
        }
        if !is_compressible(settings, response) {
            return None;
        }
        add_vary(response, "accept-encoding");
        if request.method == Method::HEAD
            || request.headers.contains_key(header::RANGE)
            || forbids_transform(&request.headers)
        {
            return None;
        }
        let coding = choose(&settings.encodings, &request.headers)?;
        let encoder = Encoder::new(coding)?;
        response.insert_header(header::CONTENT_ENCODING, coding.name()).ok()?;
        STALE_HEADERS.into_iter().for_each(|name| drop(response.remove_header(&name)));
        if let Some(tag) = weak_etag(response) {
            let _ = response.insert_header(header::ETAG, tag);
        }
        Some(encoder)
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn forbids_transform(headers: &HeaderMap) -> bool {
    headers.get_all(header::CACHE_CONTROL).iter().any(|value| has_token(value, "no-transform"))
}

fn is_compressible(settings: &CompressSettings, response: &ResponseHeader) -> bool {
    let headers = &response.headers;
    let media_type =
        text(headers, header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let matches = |pattern: &String| match pattern.to_ascii_lowercase().split_once('*') {
        Some((start, end)) => {
            media_type != EVENT_STREAM
                && media_type.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
        }
        None => pattern.eq_ignore_ascii_case(&media_type),
    };
    let length = text(headers, header::CONTENT_LENGTH).parse::<u64>();
    !response.status.is_informational()
        && !matches!(response.status.as_u16(), 204..=206)
        && !headers.contains_key(header::CONTENT_RANGE)
        && headers.get_all(header::CONTENT_ENCODING).iter().all(|coding| coding == "identity")
        && !length.is_ok_and(|length| length < settings.min_size.0.max(1))
        && !forbids_transform(headers)
        && settings.types.iter().any(matches)
}

/// The coding with the highest weight (RFC 9110, section 12.5.3). The configured order breaks ties.
fn choose(offered: &[ContentCoding], request: &HeaderMap) -> Option<ContentCoding> {
    let weight_of = |wanted: &str| {
        let lists = request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        lists.flat_map(|list| list.split(',')).find_map(|item| {
            let (name, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = parameter.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
            name.trim().eq_ignore_ascii_case(wanted).then_some((weight.unwrap_or_default() * 1000.0) as u32)
        })
    };
    let weighted = offered
        .iter()
        .rev()
        .filter_map(|coding| Some((weight_of(coding.name()).or_else(|| weight_of("*"))?, *coding)));
    let (weight, coding) = weighted.max_by_key(|(weight, _)| *weight)?;
    (weight > 0 && Some(weight) >= weight_of("identity")).then_some(coding)
}

/// The weak form of a strong `ETag`, which promises identical bytes (RFC 9110, section 8.8.1).
fn weak_etag(response: &ResponseHeader) -> Option<HeaderValue> {
    let tag = response.headers.get(header::ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/"))?;
    HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn the_client_weights_and_the_configuration_breaks_ties() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", "zstd"),
            ("GZIP ; q=0.9, br;q=0.8", "gzip"),
            ("*", "zstd"),
            ("zstd;q=0, *;q=0.1", "br"),
            ("gzip;q=0.5, identity", ""),
            ("gzip;q=0", ""),
            ("gzip;q=high, deflate", ""),
            ("", ""),
        ] {
            let request = HeaderMap::from_iter([(header::ACCEPT_ENCODING, accepted.parse().unwrap())]);
            let chosen = choose(&CompressSettings::default().encodings, &request);
            assert_eq!(chosen.map_or("", ContentCoding::name), expected, "{accepted}");
        }
    }
}
