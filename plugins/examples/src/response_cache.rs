//! A cache for public responses, in which concurrent misses make one request.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use piko_plugin_sdk::{
    Completion, Config, Plugin, Request, Response, ResponseHead, ResponseVerdict, Result, Verdict, cache,
    clock, config, kv, plugin,
};
use serde::Deserialize;
use serde::de::IgnoredAny;
use sha2::{Digest as _, Sha256};

const STORED_HEADERS: [&str; 5] = ["content-type", "content-encoding", "cache-control", "etag", "vary"];
/// How long other requests for a key wait for the first one, before they go to the service too.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a request tries to take the lock. Each attempt is a store operation, of which a call may make 64.
const LOCK_ATTEMPTS: u32 = 50;
/// The request state that holds the cache key, if this request has that key's lock.
const FILLS: &str = "cache_fills";
/// The request state that holds the endpoint that the cache key was made for.
const ENDPOINT: &str = "cache_endpoint";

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

/// Returns the cache key that this attempt must fill, if it holds a lock.
fn fills(request: &Request) -> Option<String> {
    request.state(FILLS).filter(|key| !key.is_empty())
}

fn is_cacheable(request: &Request) -> bool {
    // The node removes the credentials that it has verified, and leaves only `x-piko-auth-method` or the claims.
    let bypass = ["authorization", "cookie", "x-piko-auth-method", "range", "upgrade"];
    request.method() == "GET"
        && bypass.iter().all(|name| request.header(name).is_none())
        && matches!(request.claims::<IgnoredAny>(), Ok(None))
}

fn is_public(response: &ResponseHead) -> bool {
    let directives = response.header_all("cache-control").join(",");
    response.status() == 200
        && directives.split(',').any(|directive| directive.trim() == "public")
        && response.header("set-cookie").is_none()
        && response.header_all("vary").iter().all(|vary| vary.eq_ignore_ascii_case("accept-encoding"))
}

/// Rebuilds a response from its cache entry, or returns `None` for an empty entry. An entry is one line for each of
/// `STORED_HEADERS`, and the body.
fn decode(entry: &[u8]) -> Option<Response> {
    let mut parts = entry.splitn(STORED_HEADERS.len() + 1, |byte| *byte == b'\n');
    let mut response = Response::new(200);
    for name in STORED_HEADERS {
        let value = parts.next()?;
        if !value.is_empty() {
            response = response.with_header(name, value);
        }
    }
    Some(response.with_body(parts.next()?))
}

#[plugin]
impl Plugin for ResponseCache {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // State outlives an attempt, and the next one must not fill the previous one's key.
        request.set_state(FILLS, "")?;
        if !is_cacheable(request) {
            return Ok(Verdict::Next);
        }
        let key = key(request);
        for _ in 0..LOCK_ATTEMPTS {
            if let Some(entry) = cache::get(&key) {
                return Ok(decode(&entry).map_or(Verdict::Next, Verdict::from));
            }
            let has_lock = kv::set_if_absent(&key, "", Some(LOCK_TIMEOUT))?;
            if has_lock {
                request.set_state(FILLS, &key)?;
                request.set_state(ENDPOINT, request.endpoint().unwrap_or_default())?;
                break;
            }
            clock::sleep(LOCK_TIMEOUT / LOCK_ATTEMPTS);
        }
        Ok(Verdict::Next)
    }

    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        let Some(key) = fills(request) else { return Ok(ResponseVerdict::Next) };
        // After a later plugin's reroute, retry or fallback, a hit would skip the guards of the endpoint that
        // responded.
        if request.state(ENDPOINT) == Some(response.endpoint()) && is_public(response) {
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
        cache::set(&fills(request).unwrap_or_default(), entry, self.ttl);
        Ok(ResponseVerdict::Next)
    }

    /// Releases the lock, however the request ended.
    fn on_complete(&self, request: &Request, _: &Completion) -> Result<()> {
        if let Some(key) = fills(request) {
            kv::delete(&key)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::json;

    use super::*;

    const PLUGIN: ResponseCache = ResponseCache { ttl: Duration::from_secs(60) };

    fn get(path: &str) -> Request<'static> {
        Request::get(path).with_endpoint("app")
    }

    fn public() -> ResponseHead<'static> {
        ResponseHead::new(200).with_endpoint("app").with_header("cache-control", "max-age=9, public")
    }

    fn miss(request: &Request, response: &ResponseHead) {
        assert_eq!(PLUGIN.on_request(request).unwrap(), Verdict::Next);
        if PLUGIN.on_response(request, response).unwrap() == ResponseVerdict::ReadBody {
            PLUGIN.on_response_body(request, response, b"one\ntwo").unwrap();
        }
    }

    fn hit(request: &Request) -> Option<Vec<u8>> {
        PLUGIN.on_request(request).unwrap().response().map(|response| response.body.clone())
    }

    #[test]
    fn stores_only_whole_public_responses_of_the_same_endpoint() {
        for (path, response, expected) in [
            ("/a", public(), Some(b"one\ntwo".to_vec())),
            ("/b", public().with_partial_body(), None),
            ("/c", public().with_header("vary", "origin"), None),
            ("/d", ResponseHead::new(200).with_endpoint("app"), None),
            ("/e", public().with_endpoint("guarded"), None),
        ] {
            miss(&get(path), &response);
            assert_eq!(hit(&get(path)), expected, "{path}");
        }
    }

    #[test]
    fn authenticated_requests_neither_fill_nor_hit() {
        let users = |path| {
            [get(path).with_header("x-piko-auth-method", "basic_auth"), get(path).with_claims(&json!({}))]
        };
        for request in users("/a") {
            miss(&request, &public());
        }
        assert_eq!(hit(&get("/a")), None);
        miss(&get("/b"), &public());
        assert_eq!(users("/b").each_ref().map(hit), [None, None]);
    }

    #[test]
    fn a_retry_does_not_fill_the_key_of_the_first_attempt() {
        let request = get("/a");
        assert_eq!(hit(&request), None);
        miss(&request.with_header("authorization", "added by a plugin"), &public());
        assert_eq!(hit(&get("/a")), None);
    }
}
