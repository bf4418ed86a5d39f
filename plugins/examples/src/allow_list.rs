//! An allow list of client networks. Without `on_connect`, `on_request` also sees TCP connections.

use std::net::IpAddr;

use ipnet::IpNet;
use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, plugin};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AllowList {
    networks: Vec<IpNet>,
}

#[plugin]
impl Plugin for AllowList {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let ip = request.client_ip().parse::<IpAddr>()?.to_canonical();
        if self.networks.iter().any(|network| network.contains(&ip)) {
            return Ok(Verdict::Next);
        }
        Ok(Response::text(403, format!("{ip} is not allowed\n")).into())
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn allows_only_listed_networks() {
        let plugin: AllowList = mock::load(json!({"networks": ["10.0.0.0/8"]})).unwrap();
        let status = |ip| plugin.on_request(&Request::tcp("db").with_client_ip(ip)).unwrap().status();
        assert_eq!(["10.1.2.3", "::ffff:10.1.2.3", "11.0.0.1"].map(status), [None, None, Some(403)]);
    }
}
