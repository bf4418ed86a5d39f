//! Generator of random requests, each with the response that the service should send.
//!
//! Wire text is stored as Latin-1, one character per byte, so that it is lossless.

use std::fmt;

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// Maximum number of chunks per body.
const MAX_CHUNKS: usize = 20_000;

pub(super) type Headers = Vec<(String, String)>;

/// The client's HTTP version. Direct requests use HTTP/1.1 instead of HTTP/2 if the service only speaks HTTP/1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Http10,
    Http11,
    Http2,
}

/// Body framing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Framing {
    None,
    Length,
    Chunked(Chunks),
    /// Close-delimited. Responses only.
    Close,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chunks {
    /// Bytes per chunk.
    pub(super) size: usize,
    pub(super) trailers: Headers,
    /// Whether a `Trailer` header announces the trailers.
    pub(super) announced: bool,
}

/// A body with abbreviated `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Body(pub(super) Vec<u8>);

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = self.0.iter().fold(1u32, |sum, byte| sum.rotate_left(5) ^ u32::from(*byte));
        let first = self.0[..self.0.len().min(40)].escape_ascii();
        write!(f, "{} bytes, sum {sum:08x}: {first}", self.0.len())
    }
}

/// Client behavior beyond sending the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Behavior {
    Plain,
    /// Waits for `100 Continue` before sending the body.
    Expect,
    /// Requests an upgrade to this protocol.
    Upgrade(&'static str),
}

/// Split points between writes. `true` pauses there, so that the peer reads the earlier bytes separately.
pub(super) type Pace = Vec<(Index, bool)>;

/// A request and its scripted response.
#[derive(Debug, Clone)]
pub(super) struct Case {
    pub(super) version: Version,
    /// Whether the request goes to the node without the agent, and is relayed.
    pub(super) relayed: bool,
    pub(super) method: &'static str,
    pub(super) target: String,
    pub(super) headers: Headers,
    /// Index of the header that `Connection` nominates.
    pub(super) nominated: Option<Index>,
    /// Whether the request has `TE: trailers` (RFC 9110, section 6.5.1).
    pub(super) te: bool,
    pub(super) behavior: Behavior,
    pub(super) framing: Framing,
    /// The request body, or the bytes sent after a protocol switch.
    pub(super) body: Body,
    pub(super) pace: Pace,
    pub(super) response: HttpResponse,
}

/// A scripted response.
#[derive(Debug, Clone)]
pub(super) struct HttpResponse {
    /// Respond before reading the request body.
    pub(super) early: bool,
    /// Respond with HTTP/1.0.
    pub(super) old: bool,
    /// 103 responses to send first.
    pub(super) hints: Vec<Headers>,
    pub(super) status: u16,
    pub(super) headers: Headers,
    pub(super) nominated: Option<Index>,
    pub(super) framing: Framing,
    pub(super) body: Body,
    pub(super) pace: Pace,
}

impl Case {
    /// Returns whether the case switches protocols.
    pub(super) fn switches(&self) -> bool {
        matches!(self.behavior, Behavior::Upgrade(_)) && self.response.status == 101
    }

    /// Removes what HTTP/2 cannot express: upgrades and connection-specific behavior.
    fn for_h2_service(mut self) -> Case {
        if matches!(self.behavior, Behavior::Upgrade(_)) {
            self.behavior = Behavior::Plain;
            self.body = Body::default();
        }
        let response = &mut self.response;
        if response.status == 101 {
            response.status = 200;
        }
        response.early = false;
        response.old = false;
        response.nominated = None;
        self
    }
}

/// Returns the name of the header that `Connection` nominates.
pub(super) fn nominated(headers: &Headers, index: Option<Index>) -> Option<&str> {
    if headers.is_empty() {
        return None;
    }
    index.map(|index| index.get(headers).0.as_str())
}

/// Header names that no hop interprets, in mixed case.
fn name() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => "[Xx]-[A-Za-z0-9]{1,12}",
        1 => "[Xx]-[A-Za-z0-9!#$%&'*+.^_`|~-]{1,12}",
        2 => select(&["Accept", "user-agent", "Referer", "Cache-Control", "X-Request-Id", "If-None-Match"][..])
            .prop_map(str::to_owned),
        2 => select(&["Cookie", "Authorization", "Accept-Language", "Via", "Warning", "Range", "Origin"][..])
            .prop_map(str::to_owned),
    ]
}

/// Visible bytes with inner whitespace. Surrounding whitespace is not part of a value (RFC 9110, section 5.5).
fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        1 => Just(String::new()),
        4 => "[!-~]{1,20}",
        4 => "[!-~]([ -~]{0,40})[!-~]",
        1 => "[!-~\u{80}-\u{ff}]([\t -~\u{80}-\u{ff}]{0,20})[!-~\u{80}-\u{ff}]",
        1 => "[a-z]{500,3000}",
    ]
}

fn headers() -> impl Strategy<Value = Headers> {
    // Empty cookies do not survive being joined with `; `.
    let some = |headers: &Headers| !headers.iter().any(|(name, value)| name == "Cookie" && value.is_empty());
    vec((name(), value()), 0..8).prop_filter("a cookie is not empty", some)
}

fn chunked() -> impl Strategy<Value = Framing> {
    let trailers = vec(("x-t-[a-z]{1,8}", value()), 0..3);
    let size = prop_oneof![1 => 1usize..20, 3 => 20usize..9_000];
    let chunks = (size, trailers, any::<bool>());
    chunks.prop_map(|(size, trailers, announced)| Framing::Chunked(Chunks { size, trailers, announced }))
}

fn body() -> impl Strategy<Value = Body> {
    let patterned = |n: usize| (0..n).map(|i| (i % 251) as u8).collect();
    prop_oneof![
        10 => vec(any::<u8>(), 0..40),
        10 => (1usize..70_000).prop_map(patterned),
        1 => (200_000usize..500_000).prop_map(patterned),
    ]
    .prop_map(Body)
}

/// Truncates a body that would have too many chunks for a busy machine to forward in time.
fn in_few_chunks(framing: Framing, mut body: Body) -> (Framing, Body) {
    if let Framing::Chunked(chunks) = &framing {
        body.0.truncate(chunks.size * MAX_CHUNKS);
    }
    (framing, body)
}

fn pace() -> impl Strategy<Value = Pace> {
    vec((any::<Index>(), proptest::bool::weighted(0.3)), 0..4)
}

/// Request targets: valid per RFC 3986, invalid but sent by browsers, and plainly invalid.
fn target() -> impl Strategy<Value = String> {
    let utf8 = |text: String| text.bytes().map(char::from).collect::<String>();
    prop_oneof![
        5 => "/[A-Za-z0-9._~!$&'()*+,;=:@/-]{0,30}(\\?[A-Za-z0-9._~!$&'()*+,;=:@/?{}|^-]{0,30})?",
        3 => "/([a-z/.]|%[0-9A-Fa-f]{2}|%|[<>\"`{}|\\\\^\\[\\]]){0,20}(\\?([a-z&=]|%[0-9A-Fa-f]{2}|[<>\"`']){0,20})?",
        1 => "/[a-z/äöü€\u{1f600}<>]{0,10}(\\?[a-zäöü€\"=]{0,10})?".prop_map(utf8),
        1 => "/[a-z/<\"\u{80}-\u{ff}]{0,10}(\\?[a-z<\"\u{80}-\u{ff}]{0,10})?",
    ]
}

fn responses() -> impl Strategy<Value = HttpResponse> {
    let status = select(&[200u16, 201, 202, 204, 206, 301, 302, 304, 400, 404, 413, 418, 422, 500, 503][..]);
    let framing = prop_oneof![2 => Just(Framing::Length), 2 => chunked(), 1 => Just(Framing::Close)];
    let names = "X-[A-Za-z0-9]{1,10}|Etag|Vary|Set-Cookie|Content-Type|Link|Server|Location|Date";
    let hints = vec(vec(("Link|X-[A-Z]{1,3}", value()), 0..3), 0..3);
    let hints = prop_oneof![4 => Just(Vec::new()), 1 => hints];
    let behavior = (proptest::bool::weighted(0.15), proptest::bool::weighted(0.1), hints);
    let head = (status, vec((names, value()), 0..8), weighted(0.1, any::<Index>()));
    (behavior, head, framing, body(), pace()).prop_map(
        |((early, old, hints), (status, headers, nominated), framing, body, pace)| {
            let (framing, body) = match framing {
                _ if status == 204 => (Framing::None, Body::default()),
                // HTTP/1.0 has no chunked encoding.
                Framing::Chunked(_) if old || status == 304 => (Framing::Length, body),
                Framing::Close if status == 304 => (Framing::None, Body::default()),
                framing => in_few_chunks(framing, body),
            };
            let hints = if old { Vec::new() } else { hints };
            HttpResponse { early, old, hints, status, headers, nominated, framing, body, pace }
        },
    )
}

fn behavior() -> impl Strategy<Value = Behavior> {
    prop_oneof![
        12 => Just(Behavior::Plain),
        1 => Just(Behavior::Expect),
        2 => select(&["websocket", "custom/1.0", "Foo"][..]).prop_map(Behavior::Upgrade),
    ]
}

pub(super) fn cases_for_h2_services() -> impl Strategy<Value = Case> {
    cases().prop_map(Case::for_h2_service)
}

pub(super) fn cases() -> impl Strategy<Value = Case> {
    let version = select(&[Version::Http10, Version::Http11, Version::Http11, Version::Http2][..]);
    let method =
        select(&["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "M-SEARCH"][..]);
    let head = (method, target(), headers(), weighted(0.1, any::<Index>()), any::<bool>());
    let framing = prop_oneof![Just(Framing::None), Just(Framing::Length), chunked()];
    let client = (version, any::<bool>(), behavior(), any::<bool>());
    (client, head, framing, body(), pace(), responses()).prop_map(
        |(client, (method, target, headers, nominated, te), framing, body, pace, mut response)| {
            let (version, relayed, behavior, switches) = client;
            let behavior = match behavior {
                Behavior::Upgrade(_) if version != Version::Http11 || method == "HEAD" => Behavior::Plain,
                Behavior::Expect if version != Version::Http11 => Behavior::Plain,
                behavior => behavior,
            };
            if matches!(behavior, Behavior::Upgrade(_)) {
                response.early = false;
                response.status = if switches && !response.old { 101 } else { response.status };
            }
            let (framing, body) = match (framing, version) {
                _ if response.status == 101 => (Framing::None, body),
                (Framing::None, _) => (Framing::None, Body::default()),
                _ if matches!(behavior, Behavior::Upgrade(_)) => (Framing::None, Body::default()),
                // HTTP/1.0 has no chunked encoding.
                (Framing::Chunked(_), Version::Http10) => (Framing::Length, body),
                (framing, _) => in_few_chunks(framing, body),
            };
            // HTTP/2 has no `Connection` header.
            let nominated = if version == Version::Http2 { None } else { nominated };
            Case {
                version,
                relayed,
                method,
                target,
                headers,
                nominated,
                te,
                behavior,
                framing,
                body,
                pace,
                response,
            }
        },
    )
}
