//! Authorization by an external service, here Open Policy Agent.

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Value, Verdict, fetch, json, plugin};

struct Opa;

#[plugin]
impl Plugin for Opa {
    fn new(_: &Config) -> Result<Self> {
        Ok(Opa)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let input = json!({
            "method": request.method(),
            "path": request.path(),
            "endpoint": request.endpoint(),
            "authorization": request.header_all("authorization"),
            // A password or login cookie that a policy has verified does not reach plugins.
            "user": request.header("x-piko-auth-user"),
            "claims": request.claims::<Value>()?,
        });
        let response =
            fetch::post("opa", "/v1/data/piko/allow").json(&json!({"input": input})).coalesce().send()?;
        let decision: Value = response.error_for_status()?.body_json()?;
        Ok(if decision["result"] == true { Verdict::Next } else { Response::text(403, "forbidden\n").into() })
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn forwards_only_what_the_policy_allows() {
        mock::backend("opa", |request| {
            let query: Value = piko_plugin_sdk::serde_json::from_slice(&request.body).unwrap();
            Ok(Response::json(200, &json!({"result": query["input"]["method"] == "GET"})))
        });
        assert_eq!(Opa.on_request(&Request::get("/")).unwrap(), Verdict::Next);
        assert_eq!(Opa.on_request(&Request::post("/")).unwrap().status(), Some(403));
        Opa.on_request(&Request::get("/").with_header("x-piko-auth-user", "ada")).unwrap();
        assert!(String::from_utf8_lossy(&mock::fetches("opa")[2].body).contains(r#""user":"ada""#));
        mock::backend("opa", |_| Err(fetch::ErrorKind::Timeout));
        assert!(Opa.on_request(&Request::get("/")).is_err());
    }
}
