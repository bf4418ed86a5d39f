//! Reading, editing and routing requests.

use futures_util::future::join_all;
use piko_test_support::program::cluster;
use piko_test_support::{installed, require};
use serde_json::{Value, json};

use crate::certificates::tls::Files;
use crate::piko;
use crate::plugins::probe::{Probe, RESPONDED, configure, echoed};
use crate::tokens::{self, KEY};

fn bearer(claims: Value) -> String {
    tokens::bearer(json!({ "piko": claims }))
}

#[tokio::test]
async fn edits_reach_the_service_and_every_kind_of_response() {
    let p = Probe::start(json!({})).await;
    let script = "set-target /new%20path?q=1; set-method PUT; target";
    let response = p.send("POST", "/old?q=0", &[("x-on-request", script)], b"kept").await;
    assert_eq!(response.header("x-probe"), "ok; ok; /new%20path?q=1");
    let seen = echoed(&response);
    assert_eq!(
        json!([seen["method"], seen["path"], seen["body"]]),
        json!(["PUT", "/new%20path?q=1", "kept"])
    );

    for (edit, error) in [
        ("set-target relative", "invalid-value"),
        ("set-target http://localhost/", "invalid-value"),
        ("set-target /a#b", "invalid-value"),
        ("set-method G(T", "invalid-value"),
        ("set-method HEAD", "forbidden"),
        ("set-method CONNECT", "forbidden"),
        ("set-response-header content-length 1", "forbidden"),
    ] {
        let response = p.get("/old", &[("x-on-request", edit)]).await;
        assert_eq!(response.header("x-probe"), error, "{edit}");
        let seen = echoed(&response);
        assert_eq!(json!([seen["method"], seen["path"]]), json!(["GET", "/old"]), "{edit}");
    }

    for (then, status) in [("target", 200), ("respond", RESPONDED), ("set-endpoint nobody", 502)] {
        let script = format!("set-response-header x-added yes; {then}");
        let response = p.get("/", &[("x-on-request", &script)]).await;
        assert_eq!((response.status, response.header("x-added")), (status, "yes"), "{then}");
    }
}

#[tokio::test]
async fn state_and_log_fields_belong_to_one_request() {
    let p = &Probe::start(json!({ "max_instances": 2 })).await;
    let requests = (0..24).map(|n| async move {
        let store = format!("state id; set-state id {n}; set-state before $");
        let headers = [("x-on-request", store.as_str()), ("x-on-response", "state id; respond")];
        let response = p.get("/slow/50", &headers).await;
        assert_eq!((response.text(), response.header("x-probe")), (n.to_string(), "none; ok; ok"));
    });
    join_all(requests).await;

    let scripts = [("x-on-request", "set-log-field user ada"), ("x-on-response", "set-log-field plan free")];
    assert_eq!(p.get("/with-fields", &scripts).await.status, 200);
    let line: Value = serde_json::from_str(&p.logged("plugin_fields").await).unwrap();
    assert_eq!(json!([line["path"], line["plugin_fields"]]), json!(["/with-fields", "plan=free user=ada"]));
}

#[tokio::test]
async fn fallbacks_repeat_only_safe_and_permitted_requests() {
    let p = Probe::start_with(json!({}), json!({ "proxy": { "auth": { "hmac_secret_key": KEY } } })).await;
    let token = bearer(json!({ "endpoints": ["a", "nobody", "spare"] }));
    let request = async |method: &str, script: &str, body: &str| {
        let headers =
            [("authorization", token.as_str()), ("x-on-request", script), ("x-on-response", "responder")];
        p.send(method, "/", &headers, body.as_bytes()).await
    };
    let healthy = request("GET", "set-fallbacks spare idempotent", "").await;
    assert_eq!(echoed(&healthy)["name"], "one");
    // No service has seen this request, so its method does not matter.
    let unserved = request("POST", "set-endpoint nobody; set-fallbacks spare idempotent", "order").await;
    assert_eq!(json!([echoed(&unserved)["name"], echoed(&unserved)["body"]]), json!(["two", "order"]));

    p.one.respond_with(500);
    let repeated = request("GET", "set-fallbacks nobody,spare idempotent", "").await;
    assert_eq!(echoed(&repeated)["name"], "two");
    assert!(repeated.headers.get_all("x-probe").iter().any(|value| value == "spare"), "{repeated:?}");
    let opted_in = request("POST", "set-fallbacks spare any-method; read-body", "order").await;
    assert_eq!(json!([echoed(&opted_in)["name"], echoed(&opted_in)["body"]]), json!(["two", "order"]));

    let served = p.two.served();
    let post = request("POST", "set-fallbacks spare idempotent; read-body", "order").await;
    assert_eq!((post.status, post.text().as_str()), (500, "one"));
    let narrow = bearer(json!({ "endpoints": ["a"] }));
    let refused =
        p.get("/", &[("authorization", &narrow), ("x-on-request", "set-fallbacks spare idempotent")]).await;
    assert!(matches!(refused.status, 403 | 500), "{refused:?}");
    assert_eq!(p.two.served(), served, "neither request reached the fallback");
}

#[tokio::test]
async fn plugin_sees_the_tenant_and_the_tls_handshake() {
    require!("curl");
    let dir = tempfile::tempdir().unwrap();
    let files = Files::make();
    let auth = json!({ "hmac_secret_key": KEY });
    let tls = json!({ "cert": files.path("cert"), "key": files.path("key"), "client_cas": files.path("ca") });
    let top = json!({
        "upstream": { "tenants": [{ "id": "acme", "auth": auth }] },
        "proxy": { "auth": auth, "tls": tls },
    });
    let node = cluster(piko(), 1, &[&configure(&dir, json!({}), top)]).await.remove(0);
    let authorization = format!("authorization: {}", bearer(json!({ "tenant": "acme", "endpoints": ["a"] })));
    for (version, host, sni) in [("--http1.1", "localhost", "localhost"), ("--http2", "127.0.0.1", "none")] {
        let mut curl = tokio::process::Command::new(installed("curl"));
        curl.args(["-sS", "-m", "20", version, "-H", "x-piko-endpoint: a", "-H", authorization.as_str()]);
        curl.args(["-H", "x-on-request: tenant; protocol; sni; certificate; respond"]);
        for (flag, file) in [("--cacert", "ca"), ("--cert", "cert"), ("--key", "key")] {
            curl.arg(flag).arg(files.path(file));
        }
        let output = curl.arg(format!("https://{host}:{}/", node.proxy.port())).output().await.unwrap();
        let expected = format!("acme; http; {sni}; localhost from CN=ca");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
}
