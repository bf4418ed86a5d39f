//! Routing by a claim of the JWT that `proxy.auth` verified.

use std::collections::BTreeMap;

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Value, Verdict, plugin};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClaimRouter {
    /// The name of the claim to route by.
    claim: String,
    /// The endpoint for each value of the claim.
    routes: BTreeMap<String, String>,
}

#[plugin]
impl Plugin for ClaimRouter {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let claims: Value = request.claims()?.unwrap_or_default();
        let Some(endpoint) = claims[&self.claim].as_str().and_then(|value| self.routes.get(value)) else {
            return Ok(Response::text(403, "no route for this token\n").into());
        };
        request.set_endpoint(endpoint)?;
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn routes_by_the_claim() {
        let plugin: ClaimRouter = mock::load(json!({"claim": "plan", "routes": {"pro": "fast"}})).unwrap();
        let request = Request::get("/").with_claims(&json!({"plan": "pro"}));
        plugin.on_request(&request).unwrap();
        assert_eq!(request.endpoint().unwrap(), "fast");
        assert_eq!(plugin.on_request(&Request::get("/")).unwrap().status(), Some(403));
    }
}
