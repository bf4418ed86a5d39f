//! A ban for addresses that keep failing a policy's authentication.

use std::time::Duration;

use piko_plugin_sdk::{
    Config, Plugin, Request, Response, ResponseHead, Result, Verdict, config, counters, plugin,
};
use serde::Deserialize;

const BANNED: &str = "too many failed logins\n";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ban {
    /// The number of 401s in one window after which an address is banned until the window ends.
    failures: u64,
    #[serde(deserialize_with = "config::duration")]
    window: Duration,
}

#[plugin]
impl Plugin for Ban {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    /// Rejects a banned client whose credentials are right. This hook sees only the requests that the policy allowed.
    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // Adding 0 reads the counter.
        let failures = counters::add(&request.client_ip(), 0, self.window)?.value;
        let is_banned = failures >= self.failures;
        Ok(if is_banned { Response::text(429, BANNED).into() } else { Verdict::Next })
    }

    /// Counts the policy's 401s, and replaces those of a banned client.
    fn on_local_response(&self, request: &Request, response: &ResponseHead, _: &[u8]) -> Result<()> {
        if response.status() != 401 {
            return Ok(());
        }
        let failures = counters::add(&request.client_ip(), 1, self.window)?.value;
        if failures <= self.failures {
            return Ok(());
        }

        // A banned client must get the same response for a wrong password as for the right one.
        for (name, _) in response.headers() {
            // The error is ignored, because the headers that the node reserves cannot be removed.
            let _ = response.remove_header(&name);
        }
        response.set_status(429)?;
        response.set_header("content-type", "text/plain; charset=utf-8")?;
        Ok(response.set_body(BANNED)?)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn bans_until_the_window_ends() {
        let plugin: Ban = mock::load(json!({"failures": 2, "window": "1h"})).unwrap();
        let fail = |_| {
            let response = ResponseHead::new(401);
            plugin.on_local_response(&Request::get("/"), &response, b"").unwrap();
            response.status()
        };
        assert_eq!([(); 3].map(fail), [401, 401, 429]);
        let status = |ip| plugin.on_request(&Request::get("/").with_client_ip(ip)).unwrap().status();
        assert_eq!(["127.0.0.1", "::2"].map(status), [Some(429), None]);
        mock::advance(plugin.window);
        assert_eq!(status("127.0.0.1"), None);
    }
}
