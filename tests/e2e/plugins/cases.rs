//! `piko plugin test` with ranges, tokens and agents.

use std::path::Path;

use piko_test_support::program::run;
use serde_json::{Value, json};

use crate::piko;
use crate::tokens::KEY;

/// Runs a cases file for the `actor` plugin, beside the file `node.yaml`. Returns whether it passed, and its output.
fn test(mut file: Value, mut node: Value) -> (bool, String) {
    let actor = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm");
    file["plugin"] = json!(actor);
    file["config"] = json!("actor");
    node["plugins"] = json!([{ "name": "actor", "path": actor }]);
    let dir = tempfile::tempdir().unwrap();
    let cases = dir.path().join("cases.yaml");
    std::fs::write(&cases, file.to_string()).unwrap();
    std::fs::write(dir.path().join("node.yaml"), node.to_string()).unwrap();
    let output = run(piko(), &["plugin", "test", cases.to_str().unwrap()]);
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_range_that_the_plugin_cannot_use_is_named_as_the_cause() {
    let case = json!({
        "request": "GET /",
        "headers": { "range": "bytes=0-3", "x-actor-retry": "after-reading" },
        "response": { "status": 206, "body": "part" },
    });
    let (has_passed, output) = test(json!({ "cases": [case] }), json!({}));
    assert!(!has_passed && output.contains("needs the whole body, but the response is a 206"), "{output}");
    assert!(!output.contains("see the log above"), "{output}");
}

#[test]
fn the_token_of_a_case_is_forwarded_if_the_node_forwards_tokens() {
    let run_case = |forward_authorization: bool, headers: Value, expected: Value| {
        let case = json!({
            "request": "GET /",
            "endpoint": "app",
            "headers": headers,
            "claims": { "sub": "ada", "piko": { "endpoints": ["app"] } },
            "expect": { "headers": { "authorization": expected } },
        });
        let auth = json!({ "hmac_secret_key": KEY, "forward_authorization": forward_authorization });
        test(json!({ "node": "node.yaml", "cases": [case] }), json!({ "proxy": { "auth": auth } }))
    };
    // The token's key is random, so only a mismatch can show it.
    let (has_passed, output) = run_case(true, json!({}), json!("another"));
    assert!(!has_passed && output.contains("Bearer ey"), "{output}");

    let (has_passed, output) = run_case(false, json!({}), Value::Null);
    assert!(has_passed, "{output}");
    let (has_passed, output) = run_case(true, json!({ "authorization": "Basic eA==" }), json!("Basic eA=="));
    assert!(has_passed, "{output}");
}

#[test]
fn a_case_has_agents_and_a_token() {
    let run_case = |expected: &str| {
        let case = json!({
            "request": "GET /",
            "endpoint": "app",
            "token": "verified",
            "headers": { "x-actor": "copy-token x-own; set-upstream b strict", "x-actor-upstream": "yes" },
            "response": { "status": 200, "expect": { "headers": { "x-upstream": "b" } } },
            "expect": { "headers": { "x-own": "verified" }, "upstream": { "id": expected, "strict": true } },
        });
        let listing = json!({
            "request": "GET /",
            "headers": { "x-actor": "list-upstreams app" },
            "expect": { "status": 203, "body": "a,b" },
        });
        test(json!({ "upstreams": { "app": ["b", "a"] }, "cases": [case, listing] }), json!({}))
    };
    let (has_passed, output) = run_case("b");
    assert!(has_passed, "{output}");
    let (has_passed, output) = run_case("a");
    assert!(!has_passed && output.contains("upstream: expected"), "{output}");
}
