//! A cache for public responses, in which concurrent misses make one request.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use piko_plugin_sdk::{
    Completion, Config, Plugin, Request, Response, ResponseHead, ResponseVerdict, Result, Verdict, cache,
    clock, config, kv, plugin,
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

const STORED_HEADERS: [&str; 5] = ["content-type", "content-encoding", "cache-control", "etag", "vary"];
/// How long others wait for the first request, before they go to the service too.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Each is a store operation, of which a call may make 64.
const LOCK_ATTEMPTS: u32 = 50;
/// The state of the request that holds the lock.
const FILLS: &str = "cache_fills";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResponseCache {
    #[serde(deserialize_with = "config::duration")]
    ttl: Duration,
}

fn key(request: &Request) -> String {
    let encodings = request.header_all("accept-encoding");
    let parts = (request.endpoint(), request.authority(), request.path_with_query(), encodings);
    BASE64_STANDARD.encode(Sha256::digest(format!("{parts:?}")))
}

fn is_public(response: &ResponseHead) -> bool {
    let directives = response.header_all("cache-control").join(",");
    response.status() == 200
        && directives.split(',').any(|directive| directive.trim() == "public")
        && response.header("set-cookie").is_none()
        && response.header_all("vary").iter().all(|vary| vary.eq_ignore_ascii_case("accept-encoding"))
}

/// An entry is one line for each of `STORED_HEADERS`, and the body.
fn decode(entry: &[u8]) -> Option<Response> {
    let mut parts = entry.splitn(STORED_HEADERS.len() + 1, |byte| *byte == b'\n');
    let headers = STORED_HEADERS.iter().zip(&mut parts).filter(|(_, value)| !value.is_empty());
    let head = headers.fold(Response::new(200), |head, (name, value)| head.with_header(name, value));
    Some(head.with_body(parts.next()?))
}

#[plugin]
impl Plugin for ResponseCache {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let is_special = ["authorization", "cookie", "range", "upgrade"].map(|name| request.header(name));
        if request.method() != "GET" || is_special.iter().any(Option::is_some) {
            return Ok(Verdict::Next);
        }
        let key = key(request);
        for _ in 0..LOCK_ATTEMPTS {
            if let Some(entry) = cache::get(&key) {
                return Ok(decode(&entry).map_or(Verdict::Next, Verdict::from));
            }
            if kv::set_if_absent(&key, "", Some(LOCK_TIMEOUT))? {
                request.set_state(FILLS, &key)?;
                break;
            }
            clock::sleep(LOCK_TIMEOUT / LOCK_ATTEMPTS);
        }
        Ok(Verdict::Next)
    }

    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        let Some(key) = request.state(FILLS) else { return Ok(ResponseVerdict::Next) };
        if is_public(response) {
            return response.read_start_of_body();
        }
        // An empty entry lets later requests pass without queueing.
        cache::set(&key, "", LOCK_TIMEOUT);
        Ok(ResponseVerdict::Next)
    }

    fn on_response_body(
        &self,
        request: &Request,
        response: &ResponseHead,
        body: &[u8],
    ) -> Result<ResponseVerdict> {
        let head = STORED_HEADERS.map(|name| response.header_all(name).join(", ") + "\n").concat();
        let entry = if response.is_body_partial() { Vec::new() } else { [head.as_bytes(), body].concat() };
        cache::set(&request.state(FILLS).unwrap_or_default(), entry, self.ttl);
        Ok(ResponseVerdict::Next)
    }

    fn on_complete(&self, request: &Request, _: &Completion) -> Result<()> {
        Ok(request.state(FILLS).map_or(Ok(()), |key| kv::delete(&key))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_only_whole_public_responses() {
        let plugin = ResponseCache { ttl: Duration::from_secs(60) };
        let public = || ResponseHead::new(200).with_header("cache-control", "max-age=9, public");
        for (path, response, expected) in [
            ("/a", public(), Some(b"one\ntwo".to_vec())),
            ("/b", public().with_partial_body(), None),
            ("/c", public().with_header("vary", "origin"), None),
            ("/d", ResponseHead::new(200), None),
        ] {
            let first = Request::get(path);
            assert_eq!(plugin.on_request(&first).unwrap(), Verdict::Next);
            if plugin.on_response(&first, &response).unwrap() == ResponseVerdict::ReadBody {
                plugin.on_response_body(&first, &response, b"one\ntwo").unwrap();
            }
            let second = plugin.on_request(&Request::get(path)).unwrap();
            assert_eq!(second.response().map(|response| response.body.clone()), expected, "{path}");
        }
    }
}
