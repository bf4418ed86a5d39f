//! Routing of TCP connections to the first endpoint that has an upstream.

use piko_plugin_sdk::{Admission, Config, Plugin, Request, Result, plugin, router};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TcpRouter {
    /// The endpoints, in order of preference.
    to: Vec<String>,
}

#[plugin]
impl Plugin for TcpRouter {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_connect(&self, connection: &Request) -> Result<Admission> {
        let Some(endpoint) = self.to.iter().find(|endpoint| router::upstreams(endpoint) > 0) else {
            return Ok(Admission::deny("no server is online"));
        };
        connection.set_endpoint(endpoint)?;
        Ok(Admission::Allow)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn picks_the_first_live_endpoint() {
        let plugin: TcpRouter = mock::load(json!({"to": ["primary", "standby"]})).unwrap();
        let connection = Request::tcp("db");
        assert_ne!(plugin.on_connect(&connection).unwrap(), Admission::Allow);
        mock::upstreams("standby", 1);
        assert_eq!(plugin.on_connect(&connection).unwrap(), Admission::Allow);
        assert_eq!(connection.endpoint().unwrap(), "standby");
    }
}
