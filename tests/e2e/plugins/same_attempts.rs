//! `piko plugin test` with and without `node:`, on generated cases. Both must report the same attempts.

use std::path::Path;

use piko_test_support::program::run;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Map, Value, json};

use crate::piko;

const CASES: u64 = 300;
const ENDPOINTS: [&str; 3] = ["a", "b", "c"];
const HEADERS: [&str; 5] = ["x-api-key", "x-tenant", "x.tenant", "accept", "authorization"];
/// No request has this value, so the report shows the value that each attempt has instead.
const UNEXPECTED: &str = "?";
/// A request has at most five attempts, so a case never runs out of responses.
const RESPONSES: usize = 6;

fn command(rng: &mut StdRng) -> String {
    let name = HEADERS.choose(rng).unwrap();
    let [first, second] = [(); 2].map(|()| ENDPOINTS.choose(rng).unwrap());
    let value = rng.random_range(0..100);
    match rng.random_range(0..9) {
        0 | 1 => format!("set-endpoint {first}"),
        2 | 3 => format!("set-fallbacks {first},{second}"),
        4 => format!("set-header {name} {value}"),
        5 => format!("append-header {name} {value}"),
        6 => format!("remove-header {name}"),
        7 => format!("append-path &key={value}"),
        _ => "set-method PUT".to_owned(),
    }
}

/// The actor's commands for one attempt.
fn script(rng: &mut StdRng) -> String {
    let mut commands = Vec::from_iter((0..rng.random_range(1..4)).map(|_| command(rng)));
    commands.push(["allow", "allow", "read-body", "transform"].choose(rng).unwrap().to_string());
    commands.join("; ")
}

/// A case in which all expectations fail.
fn case(seed: u64) -> Value {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut headers = Map::from_iter(HEADERS.map(|name| (name.to_owned(), json!("client"))));
    headers.insert("x-p0".into(), json!([script(rng), script(rng), script(rng)].join(" | ")));
    headers.insert("x-p0-prefix".into(), json!("edited:"));
    if rng.random_bool(0.7) {
        headers.insert("x-p0-retry".into(), json!(["with-body", "without-body"].choose(rng).unwrap()));
    }
    let unexpected = Map::from_iter(HEADERS.map(|name| (name.to_owned(), json!(UNEXPECTED))));
    let request = json!({ "endpoint": "d", "method": "PATCH", "path": UNEXPECTED, "headers": unexpected, "body": UNEXPECTED });
    let statuses = [(); RESPONSES].map(|()| *[200, 429, 500, 500, 500].choose(rng).unwrap());
    let responses = statuses.iter().map(|status| json!({ "status": status, "request": request }));
    json!({
        "name": format!("seed {seed}"), "request": "POST /?page=1", "endpoint": "a", "headers": headers, "body": "order",
        "responses": Vec::from_iter(responses),
    })
}

/// The report on each case.
fn reports(cases: &[Value], node: Option<&str>) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let actor = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm");
    let plugin = json!({ "name": "p0", "path": actor, "config": "p0", "timeout": "5s" });
    std::fs::write(dir.path().join("piko.yaml"), json!({ "plugins": [plugin] }).to_string()).unwrap();
    let file = json!({ "plugin": actor, "config": "p0", "timeout": "5s", "node": node, "live": ENDPOINTS, "cases": cases });
    std::fs::write(dir.path().join("cases.yaml"), file.to_string()).unwrap();
    let output = run(piko(), &["plugin", "test", dir.path().to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
    let output = String::from_utf8(output.stdout).unwrap();
    let describe =
        |report: &str| Vec::from_iter(report.lines().filter(|line| line.contains("attempt"))).join("\n");
    Vec::from_iter(output.split("FAIL seed").skip(1).map(describe))
}

#[test]
fn a_case_has_the_same_attempts_with_and_without_a_node() {
    let cases = Vec::from_iter((0..CASES).map(case));
    let alone = reports(&cases, None);
    let on_node = reports(&cases, Some("piko.yaml"));
    assert_eq!([alone.len(), on_node.len()], [cases.len(); 2]);
    for (at, case) in cases.iter().enumerate() {
        assert_eq!(alone[at], on_node[at], "{} with {}", case["name"], case["headers"]);
    }
    assert!(alone.iter().any(|report| report.contains("attempt 5: header")), "no case reaches the limit");
}
