//! Plugin failures: misbehaving plugins, invalid files, and reloads under load.

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Program, run};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::piko;
use crate::plugins::hooks::{component, setup, setup_with, write};
use crate::plugins::probe::read_until;

#[tokio::test]
async fn plugin_failure_rejects_only_its_own_request() {
    let s =
        setup(json!([{ "name": "x", "path": component("chaos"), "endpoints": ["a"], "timeout": "500ms" }]))
            .await;
    let causes = [
        ("loop", "deadline"),
        ("trap", "trap"),
        ("memory", "memory"),
        ("big-argument", "memory"),
        ("split", "invalid"),
        ("bad-status", "invalid"),
        ("big-body", "invalid"),
    ];
    for (n, (what, cause)) in causes.into_iter().enumerate() {
        let response =
            s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", what), ("x-request-id", what)]).await;
        assert_eq!(response.header("x-request-id"), what, "the request headers are restored");
        assert_eq!((response.status, response.header("x-piko-error")), (503, "plugin_failed"), "{what}");
        assert_eq!(response.header("retry-after"), "1", "{what}");
        let errors = &s.plugin().await["errors"];
        assert!(errors[cause].as_u64() >= Some(1), "{what} is counted as {errors}");
        let sum: u64 = errors.as_object().unwrap().values().filter_map(Value::as_u64).sum();
        assert_eq!(sum, n as u64 + 1, "{errors}");
        // A success between failures keeps the circuit breaker closed.
        assert_eq!(s.get("/", &[("x-piko-endpoint", "a")]).await.status, 200, "after {what}");
        assert_eq!(s.get("/", &[("x-piko-endpoint", "b")]).await.status, 200, "{what} elsewhere");
    }
    assert_eq!(s.service.served(), 2 * causes.len(), "no refused request reached the service");
    let edits = s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "edits")]).await.text();
    assert_eq!(edits.matches("Err(").count(), 5, "{edits}");
    // The plugin's panic message is logged, not just the trap.
    let log = s.node.program.log();
    assert!(log.contains("panicked at") && log.contains("lib.rs") && log.contains(": as asked"), "{log}");
}

#[tokio::test]
async fn node_can_start_before_a_plugin_loads() {
    let entry = json!({ "name": "x", "path": component("chaos"), "wait_until_loaded": false });
    let s = setup(json!([entry])).await;
    eventually("the plugin is loaded", || async { (s.plugin().await["state"] == "active").then_some(()) })
        .await;
    assert_eq!(
        s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "trap")]).await.status,
        503,
        "the plugin is called"
    );
    // Errors that need no compilation still fail at startup.
    let entry = json!({ "name": "x", "path": "/nowhere.wasm", "wait_until_loaded": false });
    let config = write(&s.dir, &json!([entry]));
    assert_eq!(run(piko(), &["server", &config, "--proxy.bind-addr=127.0.0.1:0"]).status.code(), Some(78));
}

#[tokio::test]
async fn response_hook_failure_is_not_retried() {
    let entry = |on_error| json!({ "name": "x", "path": component("chaos"), "config": "break-response", "on_error": on_error });
    let s = setup(json!([entry("deny")])).await;
    let broken = s.get("/", &[("x-piko-endpoint", "a")]).await;
    assert_eq!((broken.status, broken.header("x-piko-error")), (503, "plugin_failed"));
    assert_eq!(s.service.served(), 1, "the service did its work once");
    let s = setup(json!([entry("allow")])).await;
    let whole = s.get("/", &[("x-piko-endpoint", "a")]).await;
    assert_eq!((whole.status, whole.header("x-seen")), (200, ""), "edits are discarded");
}

#[tokio::test]
async fn on_error_allow_continues_without_the_plugins_edits() {
    let entry = json!({ "name": "x", "path": component("chaos"), "on_error": "allow" });
    let s = setup(json!([entry])).await;
    let fine = s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "nothing")]).await;
    assert!(fine.text().contains("x-edited"), "{}", fine.text());
    let broken = s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "trap")]).await;
    assert_eq!(broken.status, 200);
    assert!(!broken.text().contains("x-edited"), "{}", broken.text());
    assert!(broken.text().contains("x-chaos"), "the client's own headers are forwarded: {}", broken.text());
}

#[tokio::test]
async fn repeated_failures_open_the_circuit_breaker() {
    let s = setup(json!([{ "name": "x", "path": component("chaos") }])).await;
    for _ in 0..8 {
        assert_eq!(s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "trap")]).await.status, 503);
    }
    let status = s.plugin().await;
    assert_eq!((&status["state"], &status["errors"]["trap"]), (&json!("failing"), &json!(8)), "{status}");
    // It only throttles, so a healthy request from the same address passes and closes it.
    assert_eq!(s.get("/", &[("x-piko-endpoint", "a")]).await.status, 200);
    assert_eq!(s.plugin().await["state"], "active");
}

#[tokio::test]
async fn a_thousand_requests_share_eight_instances() {
    let s = setup(json!([{ "name": "x", "path": component("chaos"), "endpoints": ["a"], "max_instances": 8, "timeout": "5s" }])).await;
    let mut clients = Vec::new();
    for _ in 0..1000 {
        let mut client = TcpStream::connect(s.node.proxy).await.unwrap();
        let request = b"GET / HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: a\r\nx-chaos: count\r\n\r\n";
        client.write_all(request).await.unwrap();
        clients.push(client);
    }
    // Each read has its own timeout. One for the whole burst would be a check of throughput.
    for client in &mut clients {
        let head = read_until(client, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    }
    let instances = s.node.metric("piko_plugin_instances").await;
    assert!((1.0..=8.0).contains(&instances), "{instances}");
}

#[tokio::test]
async fn endless_loops_do_not_block_other_requests() {
    let s = setup(json!([{ "name": "x", "path": component("chaos"), "endpoints": ["a"], "timeout": "1s" }]))
        .await;
    let looping = futures_util::future::join_all(
        (0..4).map(|_| get(s.node.proxy, "/", &[("x-piko-endpoint", "a"), ("x-chaos", "loop")])),
    );
    let others = async {
        for _ in 0..50 {
            assert_eq!(s.get("/", &[("x-piko-endpoint", "b")]).await.status, 200);
        }
    };
    tokio::pin!(looping);
    tokio::select! {
        biased;
        _ = &mut looping => panic!("requests elsewhere waited for plugins that loop"),
        () = others => {}
    }
    for response in looping.await {
        let response = response.unwrap();
        assert_eq!(response.status, 503, "{}", response.text());
    }
}

#[tokio::test]
async fn changed_file_is_reloaded_and_an_invalid_one_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("plugin.wasm");
    std::fs::copy(component("chaos"), &file).unwrap();
    let s = setup(json!([{ "name": "x", "path": &file }])).await;
    let chaos = [("x-piko-endpoint", "a"), ("x-chaos", "config")];
    assert_eq!(s.get("/", &chaos).await.text(), "");
    let first = s.plugin().await["digest"].clone();

    std::fs::write(&file, b"not a component").unwrap();
    let refused = eventually("the bad file is refused", || async {
        let status = s.plugin().await;
        (status["state"] == "stale").then_some(status)
    })
    .await;
    assert_eq!((&refused["digest"], &refused["version"]), (&first, &json!(1)), "the old version stays");
    assert!(refused["refused"].as_str().unwrap().contains("not a WebAssembly component"), "{refused}");
    assert_eq!(s.get("/", &chaos).await.status, 200);

    // Replace it with a different plugin by rename, as installers do. It inherits the empty config.
    std::fs::copy(component("path-router"), dir.path().join("new")).unwrap();
    std::fs::rename(dir.path().join("new"), &file).unwrap();
    eventually("its init refuses the config", || async {
        s.plugin().await["refused"]
            .as_str()
            .unwrap_or_default()
            .contains("missing field `routes`")
            .then_some(())
    })
    .await;

    // SIGHUP loads the file and its new config together.
    let routes = json!({ "routes": [{ "path": "/", "endpoint": "b" }] });
    write(&s.dir, &json!([{ "name": "x", "path": &file, "config": routes }]));
    s.node.program.signal("HUP");
    eventually("the new version runs", || async { (s.plugin().await["version"] == 2).then_some(()) }).await;
    eventually("it routes", || async {
        (s.get("/", &[("host", "127.0.0.1")]).await.status == 200).then_some(())
    })
    .await;

    // An invalid plugin list changes nothing.
    write(&s.dir, &json!([{ "name": "x", "path": "/nowhere.wasm" }]));
    s.node.program.signal("HUP");
    eventually("the reload is refused", || async {
        s.node.program.log().contains("nothing changed").then_some(())
    })
    .await;
    assert_eq!(s.plugin().await["version"], 2);
    assert_eq!(s.get("/", &[("host", "127.0.0.1")]).await.status, 200);
}

#[tokio::test]
async fn reload_fails_on_a_file_that_the_watcher_has_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("plugin.wasm");
    std::fs::copy(component("chaos"), &file).unwrap();
    let s = setup(json!([{ "name": "x", "path": &file }])).await;
    std::fs::write(&file, b"not a component").unwrap();
    eventually("the bad file is refused", || async { (s.plugin().await["state"] == "stale").then_some(()) })
        .await;

    s.node.program.signal("HUP");

    eventually("the reload is refused", || async {
        s.node.program.log().contains("nothing changed").then_some(())
    })
    .await;
    assert_eq!(s.get("/", &[("x-piko-endpoint", "a")]).await.status, 200);
}

#[tokio::test]
async fn reload_adds_the_first_plugin_and_rejects_an_invalid_one() {
    let s = setup(json!([])).await;
    assert_eq!(s.get("/", &[("x-piko-endpoint", "a")]).await.status, 200);
    for n in 1..=2 {
        write(&s.dir, &json!([{ "name": "x", "path": "/nowhere.wasm" }]));
        s.node.program.signal("HUP");
        eventually("the reload is refused", || async {
            (s.node.program.log().matches("nothing changed").count() == n).then_some(())
        })
        .await;
    }
    write(&s.dir, &json!([{ "name": "x", "path": component("chaos"), "config": "first" }]));
    s.node.program.signal("HUP");
    let chaos = [("x-piko-endpoint", "a"), ("x-chaos", "config")];
    eventually("the plugin runs", || async { (s.get("/", &chaos).await.text() == "first").then_some(()) })
        .await;
    write(&s.dir, &json!([]));
    s.node.program.signal("HUP");
    eventually("the plugin is removed", || async {
        (s.get("/", &chaos).await.text() != "first").then_some(())
    })
    .await;
}

#[tokio::test]
async fn reloads_under_load_lose_no_request() {
    let s = setup(json!([{ "name": "x", "path": component("chaos"), "config": "0" }])).await;
    let stop = tokio_util::sync::CancellationToken::new();
    let load = async {
        let mut good = 0;
        let mut bad = 0;
        while !stop.is_cancelled() {
            let response = get(s.node.proxy, "/", &[("x-piko-endpoint", "a")]).await;
            let fine = response.is_ok_and(|response| response.status == 200);
            *if fine { &mut good } else { &mut bad } += 1;
        }
        (good, bad)
    };
    let reloads = async {
        for n in 2..=20 {
            write(&s.dir, &json!([{ "name": "x", "path": component("chaos"), "config": n.to_string() }]));
            s.node.program.signal("HUP");
            eventually("the reload is applied", || async {
                (s.plugin().await["version"] == n).then_some(())
            })
            .await;
        }
        stop.cancel();
    };
    let ((good, bad), ()) = tokio::join!(load, reloads);
    assert!(good > 0 && bad == 0, "{good} good, {bad} bad");
}

#[test]
fn invalid_plugins_are_reported_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    };
    let wat = |name: &str, text: &str| file(name, &wat::parse_str(text).unwrap());
    let wasi = r#"(component (import "wasi:http/types@0.2.0" (instance)))"#;
    let newer = r#"(component (import "piko:plugin/kv@0.9.0" (instance)))"#;
    let other = r#"(component (import "acme:host/api" (instance)))"#;
    let mismatched = r#"(component (import "piko:plugin/kv@0.1.0" (instance (export "get" (func)))))"#;
    let chaos = |more: Value| {
        let mut entry = json!({ "name": "x", "path": component("chaos") });
        entry.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        entry
    };
    let at = |path: std::path::PathBuf| json!({ "name": "x", "path": path });
    let cases = [
        (at("/nowhere.wasm".into()), "/nowhere.wasm cannot be read: No such file"),
        (at(file("text", b"hello")), "is not a WebAssembly component"),
        (at(wat("core", "(module)")), "is a core WebAssembly module, not a component"),
        (
            at(wat("empty", "(component)")),
            "exports no piko:plugin/lifecycle@0.2.0 or @0.1.0; it exports nothing",
        ),
        (
            at(wat("wasi", wasi)),
            "imports wasi:http/types@0.2.0, which is not available to plugins; plugins may import wasi:{cli,",
        ),
        (at(wat("newer", newer)), "this node supports piko:plugin/…@0.1.0"),
        (
            at(wat("other", other)),
            "imports acme:host/api, which is not available to plugins; plugins may import piko:plugin/{types",
        ),
        (at(wat("misfit", mismatched)), "exports no piko:plugin/lifecycle"),
        (chaos(json!({ "sha256": "0".repeat(64) })), "but the configuration expects 000000"),
        (chaos(json!({ "config": "refuse" })), "refuses its config: this config is refused"),
        (chaos(json!({ "config": "trap" })), "fails in init: wasm trap"),
        (chaos(json!({ "memory": "64KiB" })), "requested more memory than 65536 bytes"),
        (
            chaos(json!({ "config": { "a": 1 }, "path": component("api-key") })),
            "refuses its config: a: unknown field `a`",
        ),
        (chaos(json!({ "timeout": "0s" })), "plugins[0].timeout: must be more than 0"),
        (chaos(json!({ "name": "a b" })), "plugins[0].name: must have 1 to 64"),
        (chaos(json!({ "on_error": "maybe" })), "unknown value `maybe`; expected one of: deny, allow"),
        (chaos(json!({ "endpoint": "a" })), "unknown key; did you mean `endpoints`?"),
    ];
    for (entry, expected) in cases {
        let config = write(&dir, &json!([entry]));
        let output = run(piko(), &["server", &config, "--proxy.bind-addr=127.0.0.1:0"]);
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(78), "{entry}: {printed}");
        assert!(printed.contains(expected), "{entry}: wanted {expected:?}, got: {printed}");
    }
}

#[tokio::test]
async fn compiled_plugins_are_cached_and_corruption_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let cache = dir.path().join("cache");
    let own = format!("--plugin-cache-dir={}", cache.display());
    let s = setup_with(json!([{ "name": "x", "path": component("chaos") }]), &[&own]).await;
    let kept: Vec<_> = std::fs::read_dir(&cache)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "cwasm"))
        .collect();
    assert_eq!(kept.len(), 1, "{kept:?}");
    std::fs::write(&kept[0], b"damaged").unwrap();
    let config = format!("--config.path={}", s.dir.path().join("piko.yaml").display());
    let any = ["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"]
        .map(|p| format!("--{p}.bind-addr=127.0.0.1:0"));
    let args = [vec!["server".into(), config, own], any.to_vec()].concat();
    let again = Program::start(piko(), &args);
    eventually("the node starts anyway", || async { again.log().contains("node started").then_some(()) })
        .await;
    assert!(std::fs::metadata(&kept[0]).unwrap().len() > 1000, "the plugin is recompiled");
}

#[test]
fn check_run_and_bench_work_without_a_node() {
    let cli = |args: &[&str], code: i32| {
        let output = run(piko(), &[&["plugin"], args].concat());
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
        text
    };
    let keys = component("api-key");
    let routes = component("path-router");
    let keys = keys.to_str().unwrap();
    let routes = routes.to_str().unwrap();
    let checked = cli(&["check", component("canary").to_str().unwrap()], 0);
    assert!(checked.contains("implements piko:plugin@0.1.0") && checked.contains("on-request"), "{checked}");
    let checked = cli(&["check", keys], 0);
    assert!(checked.contains("implements piko:plugin@0.2.0"), "{checked}");
    assert!(checked.contains("on-request, on-authenticate"), "{checked}");
    assert!(cli(&["check", "Cargo.toml"], 78).contains("is not a WebAssembly component"));
    let config = "{routes: [{path: /a, endpoint: x, only_if_live: true}]}";
    let run = ["run", routes, "--config", config, "--request", "GET /a/b", "--live", "x"];
    assert!(cli(&run, 0).contains("endpoint: x (set by the plugin)"));
    let responded =
        cli(&["run", keys, "--config", "{keys: [{key: k, tenant: t}]}", "-H", "x-api-key: wrong"], 0);
    assert!(
        responded.contains("verdict: respond 401") && responded.contains("unknown API key"),
        "{responded}"
    );
    let refused = cli(&["run", keys], 1);
    assert_eq!(refused.matches("missing field `keys`").count(), 1, "reported once: {refused}");
    assert!(cli(&["bench", routes, "--config", config], 0).contains("pooled"));
    let broken = component("chaos");
    for command in ["run", "bench"] {
        let printed = cli(&[command, broken.to_str().unwrap(), "-H", "x-chaos: trap"], 1);
        assert!(printed.contains("panicked at") && printed.contains(": as asked"), "{command}: {printed}");
    }
}

#[test]
fn plugin_test_runs_cases_from_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let test = |text: &str| {
        let file = dir.path().join("cases.yaml");
        let plugin = format!(
            "plugin: {}\nconfig: {{routes: [{{path: /a, endpoint: x}}], strict: true}}\n",
            component("path-router").display()
        );
        std::fs::write(&file, plugin + text).unwrap();
        let output = run(piko(), &["plugin", "test", file.to_str().unwrap()]);
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
    };
    let good = "cases:\n  - {name: routed, request: GET /a/b, headers: {x-a: b}, expect: {endpoint: x, headers: {x-a: b, x-b: null}}}\n";
    let (code, printed) =
        test(&format!("{good}  - {{request: GET /, expect: {{status: 404, body: \"no route fits\\n\"}}}}\n"));
    assert!(code == Some(0) && printed.contains("ok   routed") && printed.contains("2 of 2"), "{printed}");

    let (code, printed) = test(&format!(
        "{good}  - {{request: GET /a, expect: {{endpoint: y, headers: {{x-a: b}}}}}}\n  - {{request: GET /, expect: {{}}}}\n"
    ));
    assert_eq!(code, Some(1), "{printed}");
    for line in [
        "endpoint: expected y, got x",
        "header x-a: expected \"b\", got none",
        "the plugin responded with 404",
        "1 of 3",
    ] {
        assert!(printed.contains(line), "{line}: {printed}");
    }

    for (invalid, expected) in [
        ("cases:\n  - {request: GET /, expects: {}}\n", "unknown field `expects`"),
        ("cases:\n  - {request: x, expect: {}}\n", "cases[0]: request \"x\": expected a method and a path"),
        ("cases:\n  - {request: GET /, expect: {body: a}}\n", "add expect.status"),
        ("live: [a]\n", "missing field `cases`"),
    ] {
        let (code, printed) = test(invalid);
        assert!(code == Some(78) && printed.contains(expected), "{invalid}: {code:?} {printed}");
    }
}

#[test]
fn plugin_new_creates_a_directory_and_overwrites_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let new = |args: &[&str]| {
        let mut command = std::process::Command::new(piko());
        command.args(["plugin", "new"]).args(args).current_dir(&dir).output().unwrap()
    };
    for lang in ["rust", "c", "js", "ts", "go", "python"] {
        let made = new(&[&format!("my-{lang}"), "--lang", lang]);
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let project = dir.path().join(format!("my-{lang}"));
        assert!(project.join("cases.yaml").exists());
        let readme = std::fs::read_to_string(project.join("README.md")).unwrap();
        assert!(readme.contains(&format!("my_{lang}.wasm")) && !readme.contains("{{"), "{readme}");
    }
    let again = new(&["my-rust"]);
    assert!(String::from_utf8_lossy(&again.stderr).contains("already exists; nothing was changed"));
    assert!(!new(&["../x"]).status.success() && !new(&["My_Plugin"]).status.success());
}
