//! Fuzz target for plugin header edits and responses. Run by the test below and by `make fuzz` (tests/fuzz).

use std::sync::Arc;

use http::header::{HeaderMap, HeaderName, HeaderValue};

use crate::contract::bindings::api::types::Response;
use crate::contract::overlay::{HeaderOverlay, LocalResponse};

/// Checks that reads reflect the edits made so far, and that neither edits nor responses contain reserved headers.
///
/// Each line is one operation: `=name value` sets, `+name value` appends, `-name` removes, and `^name value` adds to
/// the base.
pub fn plugin_edits(input: &[u8]) {
    let mut base = HeaderMap::new();
    let mut response_headers = Vec::new();
    let mut edits = Vec::new();
    for line in input.split(|byte| *byte == b'\n').take(300) {
        let Some((&kind, rest)) = line.split_first() else { continue };
        let mut words = rest.splitn(2, |byte| *byte == b' ');
        let name = String::from_utf8_lossy(words.next().unwrap_or_default()).into_owned();
        let value = words.next().unwrap_or_default().to_vec();
        response_headers.push((name.clone(), value.clone()));
        match kind {
            b'^' => {
                if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
                    base.append(name, value);
                }
            }
            kind => edits.push((kind, name, value)),
        }
    }

    let mut overlay = HeaderOverlay::new(Arc::new(base.clone()));
    for (kind, name, value) in edits {
        let before = overlay.edits.len();
        let done = match kind {
            b'=' => overlay.set(&name, value),
            b'+' => overlay.append(&name, value),
            _ => overlay.remove(&name),
        };
        assert_eq!(overlay.edits.len() - before, usize::from(done.is_ok()), "an edit is made or refused");
        let mut made = base.clone();
        for edit in &overlay.edits {
            edit.clone().apply(&mut made);
        }
        let all: Vec<_> = made.get_all(name.as_str()).iter().map(|value| value.as_bytes().to_vec()).collect();
        assert_eq!(overlay.all(&name), all, "{name}");
        assert_eq!(overlay.first(&name), all.first().cloned(), "{name}");
        assert_eq!(overlay.list().len(), made.len());
    }

    assert!(overlay.edits.iter().all(|edit| {
        let mut alone = HeaderMap::new();
        edit.clone().apply(&mut alone);
        alone.keys().all(plugin_may_set)
    }));

    let status = u16::from(input.first().copied().unwrap_or_default()) * 4;
    if let Ok(response) =
        LocalResponse::check(Response { status, headers: response_headers, body: Vec::new() }, 0)
    {
        assert!(
            (200..600).contains(&response.status.as_u16()) && response.headers.keys().all(plugin_may_set)
        );
    }
}

/// Whether a plugin may set this header.
fn plugin_may_set(name: &HeaderName) -> bool {
    let reserved =
        ["host", "connection", "content-length", "transfer-encoding", "upgrade", "te", "trailer", "expect"];
    !reserved.contains(&name.as_str()) && !name.as_str().starts_with("x-piko-")
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_edits() {
        piko_test_mutate::run("plugin_edits", super::plugin_edits);
    }
}
