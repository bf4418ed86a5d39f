//! Exhaustive cases: every method, HTTP version, request framing and response framing.

use super::case::{Behavior, Body, Case, Chunks, Framing, HttpResponse, Version};

const METHODS: [&str; 10] =
    ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "PROPFIND", "BREW"];
const VERSIONS: [Version; 3] = [Version::Http10, Version::Http11, Version::Http2];

/// Each framing with a body: none, zero and nonzero length, chunked without and with trailers.
fn framings() -> [(Framing, &'static str); 5] {
    let chunks = |trailers: &[(&str, &str)]| {
        let trailers = trailers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Framing::Chunked(Chunks { size: 3, trailers, announced: true })
    };
    [
        (Framing::None, ""),
        (Framing::Length, ""),
        (Framing::Length, "ten bytes."),
        (chunks(&[]), "ten bytes."),
        (chunks(&[("x-t-sum", "a")]), "ten bytes."),
    ]
}

/// Valid combinations of response status, framing and body.
fn responses() -> Vec<(u16, Framing, &'static str)> {
    let mut all =
        vec![(204, Framing::None, ""), (304, Framing::None, ""), (200, Framing::Close, "to the end")];
    let [_, framed @ ..] = framings();
    for (framing, body) in framed {
        all.extend([200, 401, 503].map(|status| (status, framing.clone(), body)));
    }
    all
}

/// Returns all combinations, alternating between the two nodes.
pub(super) fn cases() -> Vec<Case> {
    let mut all = Vec::new();
    for method in METHODS {
        for version in VERSIONS {
            for (framing, body) in framings() {
                // HTTP/1.0 has no chunked encoding.
                if version == Version::Http10 && matches!(framing, Framing::Chunked(_)) {
                    continue;
                }
                for (status, response_framing, response) in responses() {
                    all.push(Case {
                        version,
                        relayed: all.len() % 2 == 1,
                        method,
                        target: "/a?b".into(),
                        headers: vec![("Accept".into(), "*/*".into())],
                        nominated: None,
                        te: true,
                        behavior: Behavior::Plain,
                        framing: framing.clone(),
                        body: Body(body.into()),
                        pace: Vec::new(),
                        response: HttpResponse {
                            early: false,
                            old: false,
                            hints: Vec::new(),
                            status,
                            headers: vec![("Server".into(), "a table".into())],
                            nominated: None,
                            framing: response_framing,
                            body: Body(response.into()),
                            pace: Vec::new(),
                        },
                    });
                }
            }
        }
    }
    all
}
