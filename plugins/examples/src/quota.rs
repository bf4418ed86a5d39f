//! A quota per client. With `store.url`, all nodes share the count.

use std::time::Duration;

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, config, counters, plugin};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Quota {
    limit: u64,
    #[serde(deserialize_with = "config::duration")]
    window: Duration,
}

#[plugin]
impl Plugin for Quota {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let count = counters::add(&request.client_ip(), 1, self.window)?;
        let remaining = self.limit.saturating_sub(count.value);
        request.set_response_header("x-quota-remaining", remaining.to_string())?;
        if count.value <= self.limit {
            return Ok(Verdict::Next);
        }
        let retry_after = count.reset.as_millis().div_ceil(1000).to_string();
        Ok(Response::text(429, "quota exceeded\n").with_header("retry-after", retry_after).into())
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn rejects_until_the_window_ends() {
        let plugin: Quota = mock::load(json!({"limit": 2, "window": "1h"})).unwrap();
        let status = |ip| plugin.on_request(&Request::get("/").with_client_ip(ip)).unwrap().status();
        assert_eq!(["::1", "::1", "::1", "::2"].map(status), [None, None, Some(429), None]);
        mock::advance(plugin.window);
        assert_eq!(status("::1"), None);
    }
}
