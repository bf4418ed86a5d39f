//! CORS for a list of origins, also on errors that the node generates.

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, plugin};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cors {
    origins: Vec<String>,
}

#[plugin]
impl Plugin for Cors {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        request.append_response_header("vary", "origin")?;
        let Some(origin) = request.header("origin").filter(|origin| self.origins.contains(origin)) else {
            return Ok(Verdict::Next);
        };
        request.set_response_header("access-control-allow-origin", origin)?;

        if let Some(method) = request.header("access-control-request-method")
            && request.method() == "OPTIONS"
        {
            let preflight = Response::new(204)
                .with_header("access-control-allow-methods", method)
                .with_header("access-control-allow-headers", "authorization, content-type")
                .with_header("access-control-max-age", "3600");
            return Ok(preflight.into());
        }
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn echoes_only_listed_origins() {
        let plugin: Cors = mock::load(json!({"origins": ["https://a"]})).unwrap();
        for (origin, status, allowed) in
            [("https://a", Some(204), Some("https://a")), ("https://b", None, None)]
        {
            let request = Request::new("OPTIONS", "/")
                .with_header("origin", origin)
                .with_header("access-control-request-method", "PUT");
            assert_eq!(plugin.on_request(&request).unwrap().status(), status);
            assert_eq!(request.response_header("access-control-allow-origin").as_deref(), allowed);
        }
    }
}
