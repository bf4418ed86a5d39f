//! The guide's hook for Cloudflare, against Pebble and a mock of the `dns_records` API (v4).

use std::sync::{Arc, Mutex};

use axum::Router;
use http::{HeaderMap, Method, StatusCode, Uri};
use piko_test_support::pebble::Pebble;
use piko_test_support::{eventually, free_addr, require};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::acme::start;
use super::sni::serves;
use crate::cli::walkthrough::shipped;
use crate::piko;

const NAME: &str = "_acme-challenge.piko.test";

struct Zone {
    records: Mutex<Vec<Value>>,
    /// Publishes a record in Pebble's DNS.
    publish: Vec<String>,
}

impl Zone {
    /// The `result` of a valid request.
    fn handle(&self, method: &Method, uri: &Uri, headers: &HeaderMap, body: &str) -> Option<Value> {
        (headers.get("authorization")? == "Bearer valid").then_some(())?;
        let mut records = self.records.lock().unwrap();
        match (method.as_str(), uri.path().strip_prefix("/client/v4/zones/zone/dns_records")?) {
            ("GET", "") => (uri.query()? == format!("type=TXT&name.exact={NAME}")).then(|| json!(*records)),
            ("POST", "") if headers.get("content-type")? == "application/json" => {
                let mut record: Value = serde_json::from_str(body).ok()?;
                let is_valid =
                    record["type"] == "TXT" && record["name"] == NAME && record["ttl"].as_u64()? >= 60;
                (is_valid && records.iter().all(|other| other["content"] != record["content"]))
                    .then_some(())?;
                let value = record["content"].as_str()?.strip_prefix('"')?.strip_suffix('"')?;
                assert!(call(&self.publish, "present", value));
                record["id"] = format!("{:032x}", rand::random::<u128>()).into();
                records.push(record.clone());
                Some(record)
            }
            ("DELETE", path) => {
                let id = path.strip_prefix('/')?;
                let position = records.iter().position(|record| record["id"] == id)?;
                records.remove(position);
                Some(json!({"id": id}))
            }
            _ => None,
        }
    }
}

/// Runs a hook as a node does, and returns whether it succeeded.
fn call(hook: &[String], action: &str, value: &str) -> bool {
    let mut command = std::process::Command::new(&hook[0]);
    command.args(&hook[1..]).args([action, &format!("{NAME}."), value]).output().unwrap().status.success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cloudflare_hook_issues_a_wildcard_and_keeps_other_records() {
    require!("curl", "jq", "pebble");
    let dir = tempfile::tempdir().unwrap();
    let mut pebble = Pebble::new(piko());
    pebble.start(free_addr().port(), free_addr().port()).await;
    let zone = Arc::new(Zone { records: Mutex::default(), publish: pebble.dns_command() });
    let served = zone.clone();
    let respond = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
        let result = served.handle(&method, &uri, &headers, &body);
        let status = if result.is_some() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        std::future::ready((status, json!({"success": result.is_some(), "result": result}).to_string()))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api = format!("http://{}", listener.local_addr().unwrap());
    let _api = AbortOnDropHandle::new(tokio::spawn(
        axum::serve(listener, Router::new().fallback(respond)).into_future(),
    ));

    let guide = std::fs::read_to_string(shipped("docs/guides/certificates.md")).unwrap();
    let origin = "https://api.cloudflare.com";
    let block = guide.split("```").find(|block| block.contains(origin)).unwrap();
    let script = dir.path().join("hook");
    let text = block.trim_start_matches("shell\n").replace(origin, &api).replace("sleep 30", "true");
    std::fs::write(&script, text).unwrap();
    let hook = |token: &str| {
        let token = format!("CLOUDFLARE_API_TOKEN={token}");
        ["env", "no_proxy=*", "CLOUDFLARE_ZONE_ID=zone", &token, "sh", script.to_str().unwrap()]
            .map(str::to_owned)
    };
    assert!(!call(&hook("wrong"), "present", "-other"));
    for (action, value) in [("present", "-other"), ("present", "-other"), ("cleanup", "absent")] {
        assert!(call(&hook("valid"), action, value), "{action} {value}");
    }
    let before = zone.records.lock().unwrap().clone();

    let proxy = json!({"domains": ["piko.test"], "acme": {"dns_command": hook("valid")}});
    let node = start(&pebble, dir.path(), &[], proxy).await;
    serves(node.proxy, "any.piko.test", &pebble.root(), "HTTP/1.1").await;
    eventually("only the other record is left", || async {
        (*zone.records.lock().unwrap() == before).then_some(())
    })
    .await;
}
