//! Traffic mirroring: a copy of each request goes to a backend, and nobody waits for it.

use piko_plugin_sdk::{Config, Plugin, Request, Result, Verdict, fetch, metrics, plugin};

struct Mirror;

#[plugin]
impl Plugin for Mirror {
    fn new(_: &Config) -> Result<Self> {
        Ok(Mirror)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // Buffering a large or streamed body would delay the original, or fail it with 413.
        let length = request.header("content-length").and_then(|length| length.parse::<u64>().ok());
        match length {
            Some(0..=65_536) => Ok(Verdict::ReadBody),
            None if request.method() == "GET" => self.on_request_body(request, &[]),
            _ => Ok(Verdict::Next),
        }
    }

    fn on_request_body(&self, request: &Request, body: &[u8]) -> Result<Verdict> {
        let mut copy = fetch::request("shadow", &request.method(), &request.path_with_query()).body(body);
        // Credentials are left out on purpose.
        for name in ["content-type", "content-encoding", "accept", "x-request-id"] {
            if let Some(value) = request.header_bytes(name) {
                copy = copy.header(name, value);
            }
        }
        if copy.send_detached().is_err() {
            metrics::add("dropped", 1);
        }
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn copies_small_requests_and_never_fails_the_original() {
        mock::backend("shadow", |_| Err(fetch::ErrorKind::Overloaded));
        let request = Request::post("/a?b").with_header("content-length", "2").with_header("cookie", "c");
        assert_eq!(Mirror.on_request(&request).unwrap(), Verdict::ReadBody);
        assert_eq!(Mirror.on_request_body(&request, b"hi").unwrap(), Verdict::Next);
        assert_eq!(Mirror.on_request(&Request::post("/stream")).unwrap(), Verdict::Next);
        let [copy] = &mock::fetches("shadow")[..] else { panic!("expected one copy") };
        assert_eq!((copy.path.as_str(), &copy.body[..], copy.header("cookie")), ("/a?b", &b"hi"[..], None));
        assert_eq!(mock::metric("dropped"), 1);
    }
}
