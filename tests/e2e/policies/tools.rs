//! The commands that inspect policies: `piko explain`, `piko config test` and `piko config check`.

use std::path::Path;

use piko_test_support::program::run;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;
use crate::policies::cluster::PolicyCluster;

const CASES: &str = "\
config: server.yaml
cases:
  - name: office
    request: GET https://shop.example.com/api/orders?page=2
    client_ip: 10.8.0.1
    expect: {endpoint: api, path: '/orders?page=2'}
  - {request: GET /, endpoint: shop, client_ip: 203.0.113.7, expect: {status: 403, rule: shop.access.deny_ips}}
";

fn config() -> Value {
    json!({ "proxy": { "domains": ["example.com"], "endpoints": {
        "shop": {
            "access": { "deny_ips": ["203.0.113.0/24"], "any_of": [{ "ips": ["10.8.0.0/16"] }] },
            "routes": [
                { "path": "/hooks", "methods": ["POST"], "public": true },
                { "path": "/api", "endpoint": "api", "strip_prefix": true },
                { "path": "/admin", "respond": { "status": 404 } },
            ],
        },
        "api": { "internal": true },
    } } })
}

/// Runs a command, checks its exit code, and returns its standard output followed by its standard error.
#[track_caller]
fn output_of(args: &[&str], code: i32) -> String {
    let output = run(piko(), args);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    text
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
}

/// Writes a file and returns its path.
fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[tokio::test]
async fn explain_names_the_deciding_rule() {
    let cluster = PolicyCluster::start(1, &["shop", "api"], config()).await;
    let url = format!("--server.url=http://{}", cluster.nodes[0].admin);
    let explain = |request: &str, code: i32| {
        let args: Vec<&str> = ["explain", url.as_str()].into_iter().chain(request.split(' ')).collect();
        output_of(&args, code)
    };
    for (request, code, decision) in [
        ("shop --client-ip 10.8.0.1", 0, "allowed by shop.access.any_of[0]"),
        ("shop --client-ip 192.0.2.1 -X POST --path /hooks", 0, "allowed by shop.routes[0]"),
        ("shop --client-ip 192.0.2.1 --path /hooks", 1, "denied by shop.access.any_of"),
        ("shop --client-ip 203.0.113.7 -X POST --path /hooks", 1, "denied by shop.access.deny_ips"),
        ("shop --client-ip 10.8.0.1 --path /admin", 1, "handled by shop.routes[2]"),
        ("api", 1, "denied by api.internal"),
    ] {
        assert_contains(&explain(request, code), &format!("decision   {decision}\n"));
    }
    assert_contains(&explain("shop", 1), "shop.access.deny_ips: skipped");

    let report = explain("https://shop.example.com/api/orders --client-ip 10.8.0.1 --json", 0);
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["endpoint"], "api", "{report}");
    assert_eq!(report["policy"]["rule"], "shop.routes[1]", "{report}");
    assert_eq!(report["policy"]["path"], "/orders", "{report}");
}

#[test]
fn config_test_passes_fails_and_rejects_invalid_files() {
    let dir = TempDir::new().unwrap();
    write(dir.path(), "server.yaml", &config().to_string());
    let test = |cases: &str, code: i32| {
        output_of(&["config", "test", &write(dir.path(), "cases.yaml", cases)], code)
    };
    assert_contains(&test(CASES, 0), "ok   office\nok   GET /\n2 of 2 as expected\n");

    let failed = test(&CASES.replace("10.8.0.1", "192.0.2.1"), 1);
    for expected in [
        "FAIL office",
        "allowed: expected true, got false",
        "shop.access.any_of: denied",
        "ok   GET /\n1 of 2 as expected",
    ] {
        assert_contains(&failed, expected);
    }

    let misspelled = test(&CASES.replacen("expect:", "expct:", 1), 78);
    assert_contains(&misspelled, "cases.yaml: cases[0]: unknown field `expct`");
    assert_contains(&misspelled, "line 6");
    assert_contains(&test(&CASES.replace("    client_ip: 10.8.0.1\n", ""), 78), "needs a client_ip");

    write(dir.path(), "server.yaml", &config().to_string().replace("/24", "/99"));
    let invalid = test(CASES, 78);
    assert_contains(&invalid, "server.yaml");
    assert_contains(&invalid, "proxy.endpoints.shop.access.deny_ips");
}

#[test]
fn config_check_rejects_routes_that_never_match_and_loops() {
    let dir = TempDir::new().unwrap();
    let check = |rest: &str, code: i32| {
        let text = format!(
            "proxy:\n  endpoints:\n    a:\n      routes:\n        - {{path: /x, endpoint: b}}\n{rest}"
        );
        output_of(&["config", "check", &write(dir.path(), "server.yaml", &text)], code)
    };
    let reachable = check("        - {path: /y, public: true}\n", 0);
    assert!(!reachable.contains("unreachable"), "{reachable}");

    let hidden = check("        - {path: /x/y, public: true}\n", 78);
    assert_contains(&hidden, "proxy.endpoints.a.routes[1]: is unreachable, because routes[0] matches first");

    let wildcard = check("        - {path: /y, methods: ['*'], respond: {status: 404}}\n", 78);
    assert_contains(&wildcard, "proxy.endpoints.a.routes[1].methods: \"*\" matches no request");

    let looping = check("    b:\n      routes:\n        - {path: /x, endpoint: a}\n", 78);
    assert_contains(&looping, "server.yaml:5:");
    assert_contains(&looping, "proxy.endpoints.a.routes[0].endpoint: is a route loop (a /x -> b /x -> a /x)");
}
