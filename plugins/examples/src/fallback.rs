//! Failover to other endpoints after a 5xx or a missing upstream.

use piko_plugin_sdk::{Config, Plugin, Request, ResponseHead, ResponseVerdict, Result, Verdict, plugin};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fallback {
    /// The endpoints to try, in order.
    to: Vec<String>,
}

#[plugin]
impl Plugin for Fallback {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // A request that a service may have processed is sent again only if its method is idempotent.
        let any_method = false;
        request.set_fallbacks(&self.to, any_method)?;
        Ok(Verdict::Next)
    }

    fn on_response(&self, _: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        response.set_header("x-served-by", response.endpoint())?;
        Ok(ResponseVerdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn names_the_fallbacks_and_reports_which_responded() {
        let plugin: Fallback = mock::load(json!({"to": ["eu", "us"]})).unwrap();
        let request = Request::get("/");
        let response = ResponseHead::new(200).with_endpoint("us");
        plugin.on_request(&request).unwrap();
        plugin.on_response(&request, &response).unwrap();
        assert_eq!(request.fallbacks(), ["eu", "us"]);
        assert_eq!(response.header("x-served-by").unwrap(), "us");
    }
}
