//! A block list of addresses that is refreshed in the background, so that requests never wait for it.

use std::time::Duration;

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, cache, fetch, plugin};

/// How long an address stays blocked after it was last listed. It must be longer than `tick`, to outlast a failed
/// refresh.
const TTL: Duration = Duration::from_secs(300);

struct BlockList;

#[plugin]
impl Plugin for BlockList {
    fn new(_: &Config) -> Result<Self> {
        Ok(BlockList)
    }

    /// Writes to `cache` and not to `self`, because a tick runs in only one of the instances.
    fn on_tick(&self) -> Result<()> {
        let list = fetch::get("list", "").send()?.error_for_status()?.body_text();
        for ip in list.split_whitespace() {
            cache::set(ip, "1", TTL);
        }
        Ok(())
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let is_blocked = cache::get(&request.client_ip()).is_some();
        Ok(if is_blocked { Response::text(403, "blocked\n").into() } else { Verdict::Next })
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn blocks_listed_addresses_until_they_expire() {
        mock::backend("list", |_| Ok(Response::text(200, "192.0.2.1\n192.0.2.2\n")));
        BlockList.on_tick().unwrap();
        let status = |ip| BlockList.on_request(&Request::get("/").with_client_ip(ip)).unwrap().status();
        assert_eq!(["192.0.2.2", "192.0.2.3"].map(status), [Some(403), None]);
        mock::advance(TTL);
        assert_eq!(status("192.0.2.2"), None);
    }
}
