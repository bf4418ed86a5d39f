//! Scaling from zero: the plugin starts a service that has no upstream, and holds its requests until its agent
//! connects.

use std::time::Duration;

use piko_plugin_sdk::{
    Config, Plugin, Request, Response, Result, Verdict, clock, fetch, json, plugin, router,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a request waits for an agent. It must be less than the plugin's `max_sleep`.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);

struct Wake;

#[plugin]
impl Plugin for Wake {
    fn new(_: &Config) -> Result<Self> {
        Ok(Wake)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let Some(endpoint) = request.endpoint() else { return Ok(Verdict::Next) };
        if router::upstreams(&endpoint) > 0 {
            return Ok(Verdict::Next);
        }

        let start = fetch::post("scaler", "").json(&json!({"endpoint": endpoint}));
        start.coalesce().send()?.error_for_status()?;

        let deadline = clock::monotonic() + STARTUP_TIMEOUT;
        while router::upstreams(&endpoint) == 0 {
            if clock::monotonic() >= deadline {
                return Ok(Response::text(503, "starting\n").with_header("retry-after", "5").into());
            }
            clock::sleep(POLL_INTERVAL);
        }
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn waits_for_a_limited_time_and_only_without_an_upstream() {
        mock::backend("scaler", |_| Ok(Response::new(202)));
        let status = || Wake.on_request(&Request::get("/").with_endpoint("app")).unwrap().status();
        assert_eq!(status(), Some(503));
        mock::upstreams("app", 1);
        assert_eq!((status(), mock::fetches("scaler").len()), (None, 1));
    }
}
