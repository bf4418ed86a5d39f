//! The commands that create, build, test and check plugins without a node.

use std::path::Path;
use std::process::{Command, Output};

use piko_test_support::program::run;

use crate::piko;

/// Runs `piko plugin` and returns its exit code, and stdout followed by stderr.
fn plugin(args: &[&str]) -> (Option<i32>, String) {
    let args: Vec<&str> = ["plugin"].into_iter().chain(args.iter().copied()).collect();
    code_and_text(run(piko(), args.as_slice()))
}

fn code_and_text(output: Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn test_cases(yaml: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cases.yaml");
    std::fs::write(&file, yaml).unwrap();
    plugin(&["test", file.to_str().unwrap()])
}

#[track_caller]
fn assert_output((code, output): (Option<i32>, String), expected: i32, parts: &[&str]) {
    assert_eq!(code, Some(expected), "{output}");
    for part in parts {
        assert!(output.contains(part), "no {part:?} in: {output}");
    }
}

/// Stripe's signature of `paid` at 1700000000, with the key `whsec_test`.
const SIGNATURE: &str = "t=1700000000,v1=8d07ad6cbb784a955b1d3d82252f61fd2c62d962fc3a44091a5da3441d4ece8b";

#[test]
fn cases_mock_backends_and_set_the_clock() {
    let cases = "
plugin: builtin:introspect
secrets: {client_secret: hunter22}
now: 2030-01-01T00:00:00Z
backends:
  idp: [{method: GET, status: 405}, {method: POST, body: {active: true, sub: ada}}]
cases:
  - request: GET /a
    headers: {authorization: Bearer good}
    expect:
      path: /a
      headers: {x-auth-subject: ada}
      fetches: [{backend: idp, headers: {authorization: Bearer hunter22}, body_contains: token=good}]
  - {name: cached, request: GET /, headers: {authorization: Bearer good}, expect: {fetches: []}}
  - name: revoked after the cache expires
    now: 2030-01-01T01:02:00+01:00
    request: GET /
    headers: {authorization: Bearer good}
    backends: {idp: {body: {active: false}}}
    expect: {status: 401}
  - request: GET /
    headers: {authorization: Bearer other}
    backends: {idp: {error: timeout}}
    expect: {error: plugin_backend_failed}
  - {connect: db, expect: {allow: false}}
";
    assert_output(test_cases(cases), 0, &["5 of 5 as expected"]);
}

#[test]
fn cases_have_bodies() {
    let cases = "
plugin: builtin:webhook-signature
config: {provider: stripe}
secrets: {signing_key: whsec_test}
max_body: 16
now: 1700000000
cases:
  - {request: POST /, headers: HEADERS, body: paid, expect: {method: POST, request_body: paid}}
  - {request: POST /, headers: HEADERS, body: forged, expect: {status: 401}}
  - {request: POST /, headers: HEADERS, body: more than sixteen bytes, expect: {error: body_too_large}}
  - {request: POST /, headers: HEADERS, body: paid, now: 1700001000, expect: {status: 401}}
";
    let cases = cases.replace("HEADERS", &format!("{{stripe-signature: '{SIGNATURE}'}}"));
    assert_output(test_cases(&cases), 0, &["4 of 4 as expected"]);
}

#[test]
fn listen_cases_pass_and_fail() {
    let cases = "
plugin: builtin:admission
backends: {policy: {body: {allow: false, reason: taken}}}
cases:
  - listen: {endpoint: shop, claims: {sub: ada}}
    expect: {allow: false, reason: taken, fetches: [{method: POST, body_contains: ada}]}
  - {listen: {endpoint: db, protocol: tcp}, backends: {policy: {status: 204}}, expect: {allow: true}}
  - {name: wrong verdict, listen: {endpoint: shop}, expect: {allow: true}}
  - {listen: {endpoint: shop}, expect: {allow: false, reason: other, fetches: []}}
  - {tick: true}
";
    let parts = [
        "FAIL wrong verdict",
        "expected allow: true, but the plugin denied it: \"taken\"",
        "reason: expected other, got taken",
        "fetches: expected 0, got 1",
        "the plugin exports no on-tick",
        "2 of 5 as expected",
    ];
    assert_output(test_cases(cases), 1, &parts);
}

#[test]
fn invalid_cases_are_rejected() {
    for (case, message) in [
        ("{request: GET /, tick: true}", "cases[0]: set exactly one of"),
        ("{request: GET /, expect: {allow: true}}", "only applies to listen and connect"),
        ("{tick: true, now: yesterday}", "invalid time \"yesterday\""),
        ("{tick: true, backends: {policy: {code: 200}}}", "unknown field `code`"),
        ("{tick: true, backends: {policy: {error: timeout, status: 200}}}", "either error"),
    ] {
        assert_output(test_cases(&format!("plugin: builtin:admission\ncases: [{case}]\n")), 78, &[message]);
    }
}

#[test]
fn run_takes_mocks_and_hooks() {
    let mock = "policy={body: {allow: false, reason: taken}}";
    let output = plugin(&["run", "builtin:admission", "--hook=listen", "--endpoint=shop", "--mock", mock]);
    assert_output(output, 0, &["fetch policy: POST /", "verdict: deny\nreason: taken"]);
}

#[test]
fn run_takes_bodies_secrets_and_a_response() {
    let header = format!("stripe-signature: {SIGNATURE}");
    let output = plugin(&[
        "run",
        "builtin:webhook-signature",
        "--config=provider: stripe",
        "--secret=signing_key=whsec_test",
        "--now=1700000000",
        "--request=POST /",
        "-H",
        &header,
        "--body=paid",
        "--response=201",
        "--response-body=thanks",
    ]);
    assert_output(output, 0, &["verdict: next", "response: 201 Created\n\nthanks"]);
}

#[test]
fn bench_lacks_the_flags_of_run() {
    assert!(plugin(&["run", "--help"]).1.contains("--mock"));
    assert!(!plugin(&["bench", "--help"]).1.contains("--mock"));
}

#[test]
fn cases_stream_bodies_reject_requests_and_unload() {
    let cases = "
config: a
timeout: 0s
cases:
  - request: POST /
    headers: {x-a-request: upper, x-a-response: count}
    chunks: [ab, c]
    expect: {request_body: ABC}
    response: {chunks: [a, b], expect: {body: ab, trailers: {x-seen: '2 []'}}}
  - request: GET /
    headers: {x-a-local: '200'}
    rejected: {status: 403, error: access_denied}
    expect: {status: 403, headers: {x-edit: 'false'}}
  - unload: true
";
    let output =
        test_cases(&format!("plugin: {}{cases}", crate::plugins::hooks::component("streams").display()));
    assert_output(output, 0, &["3 of 3 as expected", "warning: needs a timeout of"]);
}

#[test]
fn build_checks_its_output() {
    let dir = tempfile::tempdir().unwrap();
    let build =
        |command| plugin(&["build", dir.path().to_str().unwrap(), "--wasm=a.wasm", "--build", command]);
    assert_output(build("true"), 1, &["did not produce a.wasm"]);
    assert_output(build("printf abc > a.wasm"), 0, &["built a.wasm (3 bytes)"]);
    assert_output(build("false"), 1, &["build failed"]);
}

/// Like [`plugin`], in `dir` and with no program on the `PATH`.
fn plugin_without_tools(dir: &Path, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(piko());
    code_and_text(
        command.arg("plugin").args(args).current_dir(dir).env("PATH", dir.join("none")).output().unwrap(),
    )
}

#[test]
fn build_names_the_missing_toolchain() {
    let dir = tempfile::tempdir().unwrap();
    for (lang, hint) in
        [("rust", "rustup.rs"), ("go", "go.dev"), ("ts", "nodejs.org"), ("python", "install make")]
    {
        assert_output(plugin_without_tools(dir.path(), &["new", lang, "--lang", lang]), 0, &[]);
        assert_output(plugin_without_tools(dir.path(), &["build", lang]), 1, &["is missing", hint]);
    }
}

#[test]
fn cases_have_the_memory_of_a_node_and_repeat_shows_a_leak() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cases.yaml");
    let chaos = crate::plugins::hooks::component("chaos");
    let leak = |keys: &str, rounds: &str| {
        let cases = "cases: [{request: GET /, headers: {x-chaos: leak}}]";
        std::fs::write(&file, format!("{{plugin: '{}', {keys}, {cases}}}", chaos.display())).unwrap();
        plugin(&["test", file.to_str().unwrap(), "--repeat", rounds])
    };
    assert_output(leak("config: 80", "1"), 1, &["0 of 1 as expected"]);
    assert_output(leak("config: 80, memory: 128MiB", "1"), 0, &["1 of 1 as expected"]);
    assert_output(leak("config: 0", "5"), 0, &["after round 5", "memory grew by 0 KiB"]);
    // Four more MiB, and the allocator's overhead.
    assert_output(leak("config: 1", "5"), 0, &["memory grew by 4"]);
}

#[test]
fn new_creates_every_example_of_the_cookbook() {
    let dir = tempfile::tempdir().unwrap();
    let features = include_str!("../../../plugins/examples/Cargo.toml").lines();
    for name in features.filter_map(|line| line.strip_suffix(" = []")).chain([
        "waf",
        "internal-redirect",
        "model-failover",
        "signed-identity",
        "key-or-login",
        "token-exchange",
        "session-cookie",
    ]) {
        assert_output(plugin_without_tools(dir.path(), &["new", "--example", name]), 0, &["created"]);
        let read = |file: &str| std::fs::read_to_string(dir.path().join(name).join(file)).unwrap();
        assert!(read("cases.yaml").contains(&format!("{}.wasm", name.replace('-', "_"))));
        let mut keys: serde_json::Value = serde_yaml::from_str(&read("dev.yaml")).unwrap();
        keys["name"] = name.into();
        keys["path"] = "a.wasm".into();
        serde_json::from_value::<piko_plugin_host::PluginConfig>(keys).unwrap();
    }
    assert_output(
        plugin_without_tools(dir.path(), &["new", "mine", "--example=cors"]),
        0,
        &["created mine/"],
    );
    assert_output(plugin_without_tools(dir.path(), &["new", "--example=typo"]), 2, &["basic-auth"]);
}

#[test]
fn config_check_initializes_built_in_plugins_without_their_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let check = |provider: &str, flag: &str| {
        let keys = "name: a, path: 'builtin:webhook-signature', secrets: {signing_key: {file: elsewhere}}";
        std::fs::write(&file, format!("plugins: [{{{keys}, config: {{provider: '{provider}'}}}}]")).unwrap();
        code_and_text(run(piko(), &["config", "check", flag, file.to_str().unwrap()]))
    };
    for flag in ["--kind=server", "--expand-env"] {
        assert_output(check("standard", flag), 0, &[": ok"]);
        assert_output(check("gitlub", flag), 78, &["plugins[0]", "provider: expected one of"]);
        assert_output(check("${PROVIDER_OF_ANOTHER_MACHINE}", flag), 0, &["warning"]);
    }
}
