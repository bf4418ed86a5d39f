//! The tools that show an author the whole way of a request: `plugin test`, `plugin dev` and `explain`.

use std::path::{Path, PathBuf};

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Program, run};
use serde_json::json;
use tempfile::TempDir;

use super::site::Site;
use crate::piko;

fn actor() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm")
}

/// A production file. Its ports and its data directory are not used, and neither is its path of the plugin.
const NODE: &str = "
data_dir: /nonexistent/piko
proxy:
  bind_addr: 192.0.2.1:80
  auth: {hmac_secret_key: 0123456789abcdef0123456789abcdef}
  endpoints:
    app: {routes: [{path: /, public: true}], headers: {request: {set: {x-secret: of-app}}}}
    standby: {internal: true, access: {allow_ips: [127.0.0.1]}}
plugins:
  - {name: keys, path: 'builtin:api-key', timeout: 5s, endpoints: [standby], config: {keys: [{key: k, tenant: acme}]}}
  - {name: mine, path: /etc/piko/actor.wasm, timeout: 5s, config: p0, backends: {witness: {url: 'http://witness.invalid'}}}
";

fn project(cases: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("piko.yaml"), NODE).unwrap();
    std::fs::write(dir.path().join("cases.yaml"), format!("plugin: {}\n{cases}", actor().display())).unwrap();
    dir
}

/// Runs `plugin test` on a directory with these cases.
fn test(cases: &str) -> (Option<i32>, String) {
    let dir = project(cases);
    let output = run(piko(), &["plugin", "test", dir.path().to_str().unwrap()]);
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_case_has_repeated_headers_and_a_response_for_each_attempt() {
    let cases = "
config: p0
cases:
  - request: POST /
    endpoint: a
    headers: {x-p0: allow | set-endpoint b | set-endpoint c, x-p0-retry: with-body, cookie: [a=1, b=2], accept: [x, y]}
    body: order
    responses:
      - {request: {endpoint: a, headers: {cookie: a=1; b=2, accept: [x, y]}}, status: 429}
      - {request: {endpoint: b}, error: no_upstream}
      - {request: {endpoint: c, body: order}, headers: {set-cookie: [a, b]}, expect: {headers: {set-cookie: [a, b]}}}
  - request: GET /
    headers: {x-p0: set-fallbacks b}
    responses: [{status: 500}, {request: {endpoint: b}}]
";
    let (code, output) = test(cases);
    assert_eq!(code, Some(0), "{output}");
    let (code, output) =
        test(&cases.replace("status: 429", "status: 200").replace("{endpoint: b}}]", "{endpoint: c}}]"));
    assert!(code == Some(1) && output.contains("attempts: expected 3, got 1, at a"), "{output}");
    assert!(output.contains("attempt 2: endpoint: expected c, got b"), "{output}");

    let (code, output) =
        test("cases: [{request: GET /, headers: {x-version: 1.10}, expect: {headers: {x-version: '1.10'}}}]");
    assert_eq!(code, Some(0), "a number stays as it was written: {output}");
}

#[test]
fn with_a_nodes_file_its_policies_and_other_plugins_take_part() {
    let cases = "
node: piko.yaml
backends: {witness: {}}
cases:
  - request: POST /
    endpoint: app
    headers: {x-p0: allow | set-endpoint standby, x-p0-retry: with-body, x-api-key: k}
    body: order
    responses:
      - {request: {endpoint: app, headers: {x-secret: of-app}}, status: 503}
      - {request: {endpoint: standby, body: order, headers: {x-tenant: acme, x-secret: null}}, expect: {status: 200}}
    expect: {fetches: [{backend: witness}, {backend: witness}]}
  - {request: GET /, endpoint: app, headers: {x-p0: set-endpoint standby}, expect: {status: 401}}
  - {request: GET /, endpoint: app, headers: {x-p0: set-endpoint standby}, client_ip: 192.0.2.9, expect: {status: 403}}
  - {request: GET /, endpoint: shop, expect: {status: 401}}
  - {request: GET /, endpoint: acme/shop, claims: {piko: {endpoints: [shop], tenants: [acme]}}, expect: {endpoint: acme/shop}}
  - {request: GET /, endpoint: app, headers: {x-p0: nonsense}, expect: {error: plugin_failed}}
";
    let (code, output) = test(cases);
    assert!(code == Some(0) && output.contains("6 of 6"), "{output}");
    let (code, output) = test(&cases.replace("192.0.2.9", "127.0.0.1"));
    assert!(code == Some(1) && output.contains("status: expected 403, got 401"), "{output}");
    let (code, output) = test(&cases.replace("{error: plugin_failed}", "{state: {a: b}}"));
    assert!(
        code == Some(78) && output.contains("cases[5]: expect.state does not apply with node"),
        "{output}"
    );
}

#[test]
fn an_error_in_a_nodes_file_names_that_file_and_its_cause_once() {
    let dir = project("node: piko.yaml\ncases: [{request: GET /, endpoint: app}]");
    std::fs::write(dir.path().join("piko.yaml"), NODE.replace("tenant: acme", "tenet: acme")).unwrap();
    let output = run(piko(), &["plugin", "test", dir.path().to_str().unwrap()]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{error}");
    assert!(error.contains("piko.yaml: plugins[0]"), "{error}");
    assert_eq!(error.matches("unknown field `tenet`").count(), 1, "{error}");
}

#[tokio::test]
async fn plugin_dev_runs_a_nodes_file_and_follows_its_changes() {
    let dir = project("");
    let args =
        ["plugin", "dev", dir.path().to_str().unwrap(), "--port=0", "--build=true", "--node=piko.yaml"];
    let file = NODE
        .replace(", backends: {witness: {url: 'http://witness.invalid'}}", "")
        .replace("  auth:", "  # auth:");
    std::fs::write(dir.path().join("piko.yaml"), file.replace("key: k,", "key: old,")).unwrap();
    let dev = Program::start(piko(), &args.map(str::to_owned));
    let printed =
        async |text: &str| eventually(text, || async { dev.log().contains(text).then_some(()) }).await;
    printed("loaded version 1").await;
    let addr = dev.log().split("curl http://").nth(1).unwrap().split('/').next().unwrap().parse().unwrap();
    let headers = [
        ("x-piko-endpoint", "app"),
        ("x-p0", "set-endpoint absent; set-fallbacks standby"),
        ("x-api-key", "k"),
    ];
    assert_eq!(
        get(addr, "/", &[headers[0], ("x-p0", "set-endpoint standby"), headers[2]]).await.unwrap().status,
        401
    );
    printed("plugin: keys").await;

    std::fs::write(dir.path().join("piko.yaml"), file).unwrap();
    printed("loaded version 2").await;
    assert_eq!(get(addr, "/", &headers).await.unwrap().status, 200);
    printed("attempts: absent=502 standby=200").await;
}

#[tokio::test]
async fn explain_lists_the_plugins_of_the_whole_way_in_order() {
    let site = Site::start().await;
    let endpoints = json!({ "a": { "routes": [{ "path": "/", "endpoint": "b" }] } });
    site.configure(json!({ "endpoints": endpoints }), &["b", "c", "a", "*"]).await;
    let output = run(piko(), &["explain", "a", &format!("--server.url=http://{}", site.nodes[0].admin)]);
    let output = String::from_utf8(output.stdout).unwrap();
    assert!(output.contains("p0, p2, p3: run in this order"), "{output}");
}
