//! An audit record for every request, sent after the client has its response.

use piko_plugin_sdk::{Completion, Config, Plugin, Request, ResponseHead, Result, fetch, json, plugin};

struct Audit;

#[plugin]
impl Plugin for Audit {
    fn new(_: &Config) -> Result<Self> {
        Ok(Audit)
    }

    /// Does nothing itself. Having this hook makes `on_complete` also see the requests that `proxy.auth` or a policy
    /// rejects.
    fn on_local_response(&self, _: &Request, _: &ResponseHead, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn on_complete(&self, request: &Request, completion: &Completion) -> Result<()> {
        let record = json!({
            "client": request.client_ip(),
            "endpoint": request.endpoint(),
            "method": request.method(),
            "path": request.path(),
            "status": completion.status,
            "error": completion.error,
            "bytes_out": completion.bytes_out,
            "duration_ms": completion.duration_ms,
        });
        Ok(fetch::post("audit", "").json(&record).send_detached()?)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn records_the_outcome_without_the_query() {
        use piko_plugin_sdk::{Response, Value, serde_json};

        mock::backend("audit", |_| Ok(Response::new(204)));
        let completion = Completion { status: 404, error: None, bytes_in: 0, bytes_out: 9, duration_ms: 3 };
        Audit.on_complete(&Request::get("/a?token=b"), &completion).unwrap();
        let record: Value = serde_json::from_slice(&mock::fetches("audit")[0].body).unwrap();
        assert_eq!((&record["path"], &record["status"]), (&json!("/a"), &json!(404)));
    }
}
