//! Configuration from files, flags and environment variables, and its error messages.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, run};
use tokio::io::AsyncReadExt as _;

use super::config_input::WorkDir;
use crate::piko;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn files(dir: &str) -> Vec<PathBuf> {
    let mut found: Vec<_> =
        std::fs::read_dir(root().join(dir)).unwrap().map(|entry| entry.unwrap().path()).collect();
    found.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    found.sort();
    assert!(!found.is_empty(), "{dir} is empty");
    found
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns whether the output has a `file:line:column:` diagnostic that contains the given text.
fn has_diagnostic(stderr: &str, file: &str, line: usize, expected: &str) -> bool {
    let location = format!("{file}:{line}:");
    let rest = stderr.lines().filter_map(|message| message.split_once(&location).map(|(_, rest)| rest));
    rest.filter_map(|rest| rest.split_once(": ")).any(|(column, message)| {
        column.parse::<usize>().is_ok_and(|column| column > 0) && message.contains(expected)
    })
}

/// The first line of each file gives the expected line number and message.
#[test]
fn each_error_names_its_file_and_line() {
    for file in files("tests/config/invalid") {
        let name = file.display().to_string();
        let text = std::fs::read_to_string(&file).unwrap();
        let first = text.lines().next().unwrap().strip_prefix("# line ").unwrap().to_owned();
        let (line, expected) = first.split_once(": ").unwrap();
        let line = line.parse().unwrap();
        let kind = ["agent", "forward"].into_iter().find(|kind| name.contains(&format!("/{kind}-")));
        let kind = kind.unwrap_or("server");
        let checked = run(piko(), &["config", "check", "--kind", kind, &name]);
        // Starting the command reports the same error, before it opens a port.
        let command = if kind == "forward" { &[kind, "start"][..] } else { &[kind] };
        let started = run(piko(), &[command, &["--config.path", &name]].concat());
        for output in [checked, started] {
            let stderr = stderr_of(&output);
            assert_eq!(output.status.code(), Some(78), "{name}: {stderr}");
            assert!(has_diagnostic(&stderr, &name, line, expected), "{name}: {stderr}");
        }
    }
}

/// Covers an empty list next to an unknown key, and a tenant without a key.
#[test]
fn check_reports_each_error_once() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file.yaml");
    for text in ["listeners:\n-endpoint_id: a\n", "upstream: {tenants: [{id: a, auth: {}}]}\n"] {
        std::fs::write(&file, text).unwrap();
        let stderr = stderr_of(&run(piko(), &["config", "check", file.to_str().unwrap()]));
        assert_eq!(stderr.matches("error: ").count(), 1, "{stderr}");
    }
}

#[test]
fn check_reports_all_errors_with_their_lines() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let text = "\
proxy:
  bind_addr: nowhere
  timeout: 10
  tiemout: 1s
  auth:
    hmac_secret_key: short
upstream:
  tenants:
    - {id: a, auth: {hmac_secret_key: short}}
    - id: b
      auth: {hmac_secret_key: 0123456789abcdef0123456789abcdef}
    - {id: b, auth: {hmac_secret_key: 0123456789abcdef0123456789abcdef}}
cluster:
  secret: short
  gossip: {bind_addr: ':8003', max_packet_size: 1}
adnim: {}
";
    std::fs::write(&file, text).unwrap();
    let output = run(piko(), &["config", "check", file.to_str().unwrap()]);
    let stderr = stderr_of(&output);
    assert_eq!(output.status.code(), Some(78), "{stderr}");
    for (line, expected) in [
        (2, "proxy.bind_addr: "),
        (3, "proxy.timeout: "),
        (4, "proxy.tiemout: unknown key; did you mean `timeout`?"),
        (6, "proxy.auth.hmac_secret_key: has 5 bytes"),
        (9, "upstream.tenants[0].auth.hmac_secret_key: has 5 bytes"),
        (12, "upstream.tenants[2].id: \"b\" is a duplicate"),
        (14, "cluster.secret: "),
        (15, "cluster.gossip.max_packet_size: "),
        (16, "adnim: unknown key; did you mean `admin`?"),
    ] {
        assert!(
            has_diagnostic(&stderr, file.to_str().unwrap(), line, expected),
            "{line}: {expected}\n{stderr}"
        );
    }
    // Follow-on errors are suppressed: the public gossip port is not also reported as lacking a secret.
    let errors = stderr.lines().filter(|line| line.starts_with("error: ")).count();
    assert!(stderr.ends_with(": 9 errors\n") && errors == 9, "{stderr}");
}

#[test]
fn an_empty_key_that_leaves_a_tenant_open_is_reported() {
    let key = "0123456789abcdef0123456789abcdef";
    for (shared, own, warnings) in [
        ("{}", "{hmac_secret_key: ''}", 1),
        ("{}", "", 1),
        ("{}", "{jwks: {cache_ttl: 7m}}", 1),
        ("{}", "{}", 0),
        ("{}", "{hmac_secret_key: KEY, rsa_public_key: ''}", 0),
        ("{hmac_secret_key: KEY}", "{hmac_secret_key: ''}", 0),
    ] {
        for id in ["a", "a.example"] {
            let text =
                format!("proxy: {{auth: {shared}, tenants: {{{id}: {{domains: [a.test], auth: {own}}}}}}}");
            let dir = WorkDir::with(&[("server.yaml", &text.replace("KEY", key))]);
            let outcome = dir.run("config check server.yaml", &[]);
            let found = outcome.stderr.matches("so the tenant's clients do not need a token").count();
            assert_eq!((outcome.code, found), (Some(0), warnings), "{text}: {outcome:?}");
        }
    }
}

#[test]
fn a_refused_key_of_a_tenant_is_not_reported_as_empty() {
    for auth in ["{hmac_secret_key: short}", "{jwks: {endpoint: 'ftp://keys.test'}}"] {
        let text = format!("proxy: {{tenants: {{a: {{domains: [a.test], auth: {auth}}}}}}}");
        let outcome = WorkDir::with(&[("server.yaml", &text)]).run("config check server.yaml", &[]);
        assert!(outcome.stderr.contains("error: "), "{outcome:?}");
        assert!(!outcome.stderr.contains("do not need a token"), "{outcome:?}");
    }
}

#[test]
fn a_typo_hides_no_other_message() {
    let text = "\
proxy:
  auth: {leway: 3s}
  tenants: {dev-co: {domains: [a.test]}}
  endpoints:
    a: {access: {any_of: [token: {}]}}
    'dev-*': {timeuot: 3s}
";
    let outcome = WorkDir::with(&[("server.yaml", text)]).run("config check server.yaml", &[]);
    for expected in ["leway: unknown key", "token: needs keys", "timeuot: unknown key", "the tenant dev-co"] {
        assert!(outcome.stderr.contains(expected), "{expected}: {outcome:?}");
    }
}

/// Problems that depend on the local machine are warnings by default, and errors with `--live`.
#[test]
fn check_validates_files_ports_and_host_names() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    assert!(run(piko(), &["cert", "new", "node", "--dir", &at("certs")]).status.success());
    assert!(run(piko(), &["cert", "new", "other", "--dir", &at("certs")]).status.success());
    let held = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let text = format!(
        "proxy:\n  bind_addr: {}\n  tls: {{cert: {}, key: {}}}\nupstream:\n  bind_addr: 127.0.0.1:0\n  tls:\n    \
         cert: {}\n    key: /does/not/exist\nadmin: {{bind_addr: 127.0.0.1:0}}\ncluster:\n  insecure: true\n  \
         join: [no-such-name.invalid]\n  gossip: {{bind_addr: 127.0.0.1:0}}\n  peer: {{bind_addr: 127.0.0.1:0}}\n",
        held.local_addr().unwrap(),
        at("certs/node.pem"),
        at("certs/other-key.pem"),
        at("certs/node.pem"),
    );
    let file = at("server.yaml");
    std::fs::write(&file, text).unwrap();
    let elsewhere = run(piko(), &["config", "check", &file]);
    let stderr = stderr_of(&elsewhere);
    assert!(elsewhere.status.success() && !stderr.contains("in use"), "{stderr}");
    let location = format!("warning: config: {file}");
    assert!(
        stderr.contains(&format!("{location}:8:5: upstream.tls.key: cannot read /does/not/exist")),
        "{stderr}"
    );
    let here = run(piko(), &["config", "check", "--live", &file]);
    let stderr = stderr_of(&here);
    assert_eq!(here.status.code(), Some(78), "{stderr}");
    for expected in [
        ":2:3: proxy.bind_addr: cannot listen on 127.0.0.1:",
        &format!(":3:3: proxy.tls: {}: certificate and key do not match", at("certs/node.pem")),
        ":8:5: upstream.tls.key: cannot read",
    ] {
        assert!(stderr.contains(&format!("error: config: {file}{expected}")), "{expected}: {stderr}");
    }
    assert!(
        stderr.contains(&format!("{location}:12:3: cluster.join: no-such-name.invalid has no address")),
        "{stderr}"
    );

    let twice = at("twice.yaml");
    std::fs::write(&twice, "admin: {bind_addr: '127.0.0.1:8000'}\n").unwrap();
    let output = run(piko(), &["config", "check", &twice]);
    assert_eq!(output.status.code(), Some(78), "a port conflict is an error on any machine");
    assert!(
        stderr_of(&output)
            .contains(":1:1: admin.bind_addr: 127.0.0.1:8000 conflicts with proxy.bind_addr (:8000)")
    );

    let unset = at("unset.yaml");
    std::fs::write(&unset, "log:\n  level: info\nadmin: {advertise_addr: \"${PIKO_TEST_UNSET}\"}\n").unwrap();
    let stderr = stderr_of(&run(piko(), &["config", "check", "--expand-env", &unset]));
    assert!(
        stderr.contains("admin.advertise_addr: ${PIKO_TEST_UNSET}: PIKO_TEST_UNSET is not set"),
        "{stderr}"
    );
    std::fs::write(&unset, "upstream: {auth: {hmac_secret_key: \"${PIKO_TEST_UNSET}\"}}\n").unwrap();
    let refused = run(piko(), &["server", "--config.expand-env", "--config.path", &unset]);
    assert_eq!(refused.status.code(), Some(78), "the port would be open to everybody");
}

#[test]
fn effective_config_shows_origins_and_redacts_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("agent.yaml");
    std::fs::write(&file, "connect:\n  url: http://me:hunter2@gateway:8001\nendpoints: [a/localhost:1]\n")
        .unwrap();
    let mut command = Command::new(piko());
    command
        .args(["config", "print", "--effective", "agent", "--", "--timeout=7s", "--config.path"])
        .arg(&file);
    let output = command.env("PIKO_CONNECT_TOKEN", "s3cret").output().unwrap();
    assert!(output.status.success(), "{}", stderr_of(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let location = file.display();
    for line in [
        format!("  url: \"http://***@gateway:8001\"  # {location}:2:3"),
        "  token: \"********\"  # PIKO_CONNECT_TOKEN".to_owned(),
        "timeout: 7s  # --timeout".to_owned(),
        format!("endpoints: [\"a/localhost:1\"]  # {location}:3:1"),
        "grace_period: 1m".to_owned(),
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line}\n{text}");
    }
    assert!(!text.contains("hunter2") && !text.contains("s3cret"), "{text}");
}

#[test]
fn valid_files_pass_the_check() {
    let all = ["tests/config/valid", "config", "config/examples", "docs/demo/config"].map(files).concat();
    for file in all.iter().filter(|file| !file.ends_with("prometheus.yaml")) {
        let name = file.display().to_string();
        let output = run(piko(), &["config", "check", "--expand-env", &name]);
        assert!(output.status.success(), "{name}: {}", stderr_of(&output));
    }
}

#[test]
fn schemas_refuse_unknown_keys() {
    for kind in ["server", "agent", "forward"] {
        let schema = run(piko(), &["config", "schema", kind]);
        let schema: serde_json::Value = serde_json::from_slice(&schema.stdout).unwrap();
        assert_eq!(schema["additionalProperties"], false, "editors should mark unknown keys");
    }
}

#[test]
fn invalid_thread_count_is_reported() {
    for command in [&["server"][..], &["agent", "http", "my-endpoint", "1"]] {
        for invalid in ["two", "0"] {
            let output =
                Command::new(piko()).args(command).env("TOKIO_WORKER_THREADS", invalid).output().unwrap();
            let stderr = stderr_of(&output);
            assert_eq!(output.status.code(), Some(1), "{stderr}");
            assert!(stderr.contains("TOKIO_WORKER_THREADS") && stderr.contains("above 0"), "{stderr}");
        }
    }
}

#[test]
fn store_url_is_a_secret_only_with_credentials() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    for (url, is_secret) in [("redis://localhost:6379", false), ("redis://:hunter2@localhost:6379", true)] {
        std::fs::write(&file, format!("store: {{url: \"{url}\"}}")).unwrap();
        let output = run(piko(), &["config", "check", "--kind=server", file.path().to_str().unwrap()]);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(stderr_of(&output).contains("can read the secret"), is_secret, "{output:?}");
    }
}

#[test]
fn unreadable_file_is_reported() {
    let output = run(piko(), &["server", "--config.path", "/does/not/exist.yaml"]);
    assert_eq!(output.status.code(), Some(78));
    assert!(stderr_of(&output).contains("/does/not/exist.yaml: No such file"), "{}", stderr_of(&output));
    let secret = run(piko(), &["server", "--cluster.secret-file=/does/not/exist"]);
    assert_eq!(secret.status.code(), Some(78), "{}", stderr_of(&secret));
    assert!(stderr_of(&secret).contains("cluster.secret_file: /does/not/exist"), "{}", stderr_of(&secret));
}

#[test]
fn flags_before_a_subcommand_apply_unless_overridden() {
    let agent = |after: &[&str]| {
        let before = ["agent", "--connect.timeout=never", "http", "1"];
        stderr_of(&run(piko(), &[&before[..], after].concat()))
    };
    assert!(agent(&[]).contains("--connect.timeout: \"never\" is not a valid duration"), "{}", agent(&[]));
    let again = agent(&["--connect.timeout=soon"]);
    assert!(again.contains("--connect.timeout: \"soon\" is not a valid duration"), "{again}");
}

#[test]
fn invalid_flags_and_variables_are_reported() {
    let flag = run(piko(), &["server", "--proxy.timeout=never"]);
    assert_eq!(flag.status.code(), Some(78));
    assert!(
        stderr_of(&flag).contains("--proxy.timeout: \"never\" is not a valid duration"),
        "{}",
        stderr_of(&flag)
    );
    let variable = Command::new(piko()).arg("server").env("PIKO_PROXY_TIMEOUT", "never").output().unwrap();
    assert_eq!(variable.status.code(), Some(78));
    assert!(stderr_of(&variable).contains("PIKO_PROXY_TIMEOUT"), "{}", stderr_of(&variable));
    let unknown = run(piko(), &["server", "--proxy.tiemout=1s"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(stderr_of(&unknown).contains("--proxy.timeout"), "{}", stderr_of(&unknown));
    let endpoint = run(piko(), &["agent", "--endpoints", "a/localhost:1,a/localhost:2"]);
    assert_eq!(endpoint.status.code(), Some(78));
    assert!(stderr_of(&endpoint).contains("two services"), "{}", stderr_of(&endpoint));
    let nothing = run(piko(), &["agent"]);
    assert_eq!(nothing.status.code(), Some(78));
    assert!(stderr_of(&nothing).contains("no listeners"), "{}", stderr_of(&nothing));
}

#[tokio::test]
async fn port_in_use_is_reported_before_any_port_opens() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    for (flag, key, addr) in [
        ("proxy", "proxy.bind_addr", node.proxy),
        ("upstream", "upstream.bind_addr", node.upstream),
        ("admin", "admin.bind_addr", node.admin),
        ("cluster.gossip", "cluster.gossip.bind_addr", node.gossip),
        ("cluster.peer", "cluster.peer.bind_addr", node.peer),
    ] {
        let any = ["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"];
        let mut args = vec!["server".to_owned(), format!("--{flag}.bind-addr={addr}")];
        let others = any.iter().filter(|other| **other != flag);
        args.extend(others.map(|other| format!("--{other}.bind-addr=127.0.0.1:0")));
        let args: Vec<_> = args.iter().map(String::as_str).collect();
        let output = run(piko(), &args);
        assert_eq!(output.status.code(), Some(1), "the port may become free: {}", stderr_of(&output));
        let stderr = stderr_of(&output);
        assert!(
            stderr.contains(key) && stderr.contains(&addr.to_string()) && stderr.contains("in use"),
            "{stderr}"
        );
    }
}

/// An expanded variable is a single scalar: `#` starts no comment, and a newline adds no keys.
#[tokio::test]
async fn expanded_variable_is_a_single_scalar() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("agent.yaml");
    std::fs::write(&file, "connect:\n  token: ${TOKEN}\n  url: ${URL}\nendpoints: [e/127.0.0.1:1]\n")
        .unwrap();
    for token in ["plain", "s3cret #1", "0x1F", "a: b", "@x", "p\"w"] {
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", node.local_addr().unwrap());
        let args =
            ["agent".into(), format!("--config.path={}", file.display()), "--config.expand-env".into()];
        let agent = Program::start_with(piko(), &args, &[("TOKEN", token.into()), ("URL", url)]);
        let request = tokio::time::timeout(std::time::Duration::from_secs(20), async {
            let (mut stream, _) = node.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                stream.read_buf(&mut head).await.unwrap();
            }
            String::from_utf8(head).unwrap()
        });
        let request = request.await.unwrap_or_else(|_| panic!("the agent connects\n{}", agent.log()));
        assert!(request.contains(&format!("\r\nauthorization: Bearer {token}\r\n")), "{token}: {request}");
    }
    let lines = dir.path().join("server.yaml");
    std::fs::write(&lines, "cluster:\n  node_id: ${ID}\nadmin:\n  bind_addr: ${ADDR}\n").unwrap();
    let check = |id: &str, addr: &str| {
        let mut command = Command::new(piko());
        command.args(["config", "check", "--expand-env"]).arg(&lines).env("ID", id).env("ADDR", addr);
        stderr_of(&command.output().unwrap())
    };
    let stderr = check("n\nproxy: {bind_addr: ':1'}", ":1");
    assert!(stderr.contains(":2:3: cluster.node_id: must be at most"), "{stderr}");
    let stderr = check("n", "nowhere");
    assert!(stderr.contains(":4:3: admin.bind_addr"), "{stderr}");
}

/// Covers non-fatal errors and exposed secrets.
#[test]
fn risky_settings_warn_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    std::fs::write(&token, "s3cret-token").unwrap();
    std::fs::set_permissions(&token, std::fs::Permissions::from_mode(0o644)).unwrap();
    let agent = |args: &[&str], name: &str| {
        // The host does not resolve, so nothing is sent.
        let mut command = Command::new(piko());
        command.args(["agent", "--endpoints=e/127.0.0.1:1", "--connect.timeout=1ms"]).args(args);
        stderr_of(&command.env(name, "s3cret-value").output().unwrap())
    };
    let url = "--connect.url=http://user:hunter2@piko.invalid:8001";
    let file = format!("--connect.token-file={}", token.display());
    let by_file = agent(&[url, &file], "PIKO_CONECT_TOKEN");
    for expected in [
        "connect.token_file: every user of this machine can read the secret in",
        "chmod o= ",
        "http://***@piko.invalid:8001 is not encrypted",
        "PIKO_CONECT_TOKEN: unknown variable, ignored; did you mean PIKO_CONNECT_TOKEN?",
        "user and password in it are not sent",
    ] {
        assert!(by_file.contains(expected), "{expected}: {by_file}");
    }
    let typed = agent(&["--connect.url=http://127.0.0.1:1", "--connect.token=s3cret-typed"], "UNRELATED");
    assert!(typed.contains("--connect.token: every user of this machine can read arguments"), "{typed}");
    assert!(!typed.contains("not encrypted"), "loopback needs no TLS: {typed}");
    let all = by_file + &typed;
    assert!(!all.contains("hunter2") && !all.contains("s3cret"), "{all}");
    let written = dir.path().join("agent.yaml");
    std::fs::write(&written, "connect: {token: s3cret}\n").unwrap();
    let check = || stderr_of(&run(piko(), &["config", "check", "--kind=agent", written.to_str().unwrap()]));
    std::fs::set_permissions(&written, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(check().contains("warning: connect.token: every user of this machine can read"), "{}", check());
    std::fs::set_permissions(&written, std::fs::Permissions::from_mode(0o640)).unwrap();
    assert_eq!(check(), "");
}

/// flag > environment > file > default, and `${VAR:default}`.
#[tokio::test]
async fn flag_overrides_environment_overrides_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let [by_file, by_env, by_flag] = std::array::from_fn(|_| piko_test_support::free_addr());
    std::fs::write(
        &file,
        "admin:\n  bind_addr: ${PIKO_TEST_ADMIN:nowhere}\nproxy: {bind_addr: '127.0.0.1:0'}\n",
    )
    .unwrap();
    for (env, flag, wins) in
        [(None, None, by_file), (Some(by_env), None, by_env), (Some(by_env), Some(by_flag), by_flag)]
    {
        let mut args: Vec<String> =
            vec!["server".into(), format!("--config.path={}", file.display()), "--config.expand-env".into()];
        for port in ["upstream", "cluster.gossip", "cluster.peer"] {
            args.push(format!("--{port}.bind-addr=127.0.0.1:0"));
        }
        args.extend(flag.map(|addr| format!("--admin.bind-addr={addr}")));
        let mut variables = vec![("PIKO_TEST_ADMIN", by_file.to_string())];
        variables.extend(env.map(|addr| ("PIKO_ADMIN_BIND_ADDR", addr.to_string())));
        let node = Program::start_with(piko(), &args, &variables);
        eventually(&format!("the admin port is {wins}\n{}", node.log()), || async {
            get(wins, "/health", &[]).await.ok()
        })
        .await;
    }
}

/// `include` merges files and directories, for example one file per service.
#[test]
fn include_merges_several_files() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    let write = |name: &str, text: &str| std::fs::write(at(name), text).unwrap();
    std::fs::create_dir(at("services")).unwrap();
    write("agent.yaml", "include: [services, more.yaml]\nlisteners:\n  - {endpoint_id: first, addr: 1}\n");
    write("services/a.yaml", "listeners:\n  - endpoint_id: a\n    addr: 2\n");
    write("services/b.yaml", "listeners:\n  - endpoint_id: b\n    addr: 3\n");
    write("services/.b.yaml.swp", "not: ours");
    write("more.yaml", "timeout: 7s\n");
    let check = || run(piko(), &["config", "check", "--kind=agent", &at("agent.yaml")]);
    assert!(check().status.success(), "{}", stderr_of(&check()));

    let flags = ["config", "print", "--effective", "agent", "--", "--config.path", &at("agent.yaml")];
    let printed = String::from_utf8(run(piko(), &flags).stdout).unwrap();
    let listeners = printed.lines().find(|line| line.starts_with("listeners: ")).unwrap();
    let names: Vec<_> = listeners.split("\"endpoint_id\":\"").skip(1).map(|rest| &rest[..1]).collect();
    assert_eq!(names, ["f", "a", "b"], "in the order of the files: {listeners}");
    let locations =
        format!("{}:2:1, {}:1:1, {}:1:1", at("agent.yaml"), at("services/a.yaml"), at("services/b.yaml"));
    assert!(listeners.ends_with(&format!("  # {locations}")), "{listeners}");
    assert!(printed.contains(&format!("timeout: 7s  # {}:1:1", at("more.yaml"))), "{printed}");

    // Each error has the file, line and list index of the included file that contains it.
    write("services/b.yaml", "listeners:\n  - endpoint_id: b\n    addr: no port\ntimeout: 8s\n");
    write("services/a.yaml", "listeners:\n  - endpoint_id: a\n    adr: 2\n");
    let stderr = stderr_of(&check());
    for (name, line, expected) in [
        ("services/a.yaml", 3, "listeners[0].adr: unknown key"),
        ("services/b.yaml", 3, "listeners[0].addr: "),
        ("more.yaml", 1, "timeout: is already set in "),
    ] {
        assert!(has_diagnostic(&stderr, &at(name), line, expected), "{name}:{line}: {expected}\n{stderr}");
    }
    for (text, expected) in [
        ("include: nowhere.yaml\n", "include[0]: "),
        ("include: [more.yaml, more.yaml]\n", "more.yaml is included twice"),
        ("include: [{a: b}]\n", "expected a file or a directory"),
        ("include: circle.yaml\n", "nested includes are not supported"),
    ] {
        write("agent.yaml", text);
        write("circle.yaml", "include: agent.yaml\n");
        let started = run(piko(), &["agent", "--config.path", &at("agent.yaml")]);
        assert!(
            started.status.code() == Some(78) && stderr_of(&started).contains(expected),
            "{}",
            stderr_of(&started)
        );
    }
}

#[tokio::test]
async fn a_reload_reads_included_files_too() {
    let dir = tempfile::tempdir().unwrap();
    let more = dir.path().join("more.yaml");
    std::fs::write(&more, "log: {level: info}\n").unwrap();
    std::fs::write(dir.path().join("server.yaml"), "include: more.yaml\n").unwrap();
    let config = format!("--config.path={}", dir.path().join("server.yaml").display());
    let node = Node::start(piko(), &[], &[&config]);
    node.ready().await;
    std::fs::write(&more, "log:\n  level: loud\n").unwrap();
    node.program.signal("HUP");
    eventually("the error is logged", || async {
        let log = node.program.log();
        log.contains("nothing changed").then(|| assert!(log.contains("more.yaml:2:3: log.level"), "{log}"))
    })
    .await;
    std::fs::write(&more, "log:\n  level: debug\n").unwrap();
    node.program.signal("HUP");
    eventually("the reload succeeds", || async { node.program.log().contains("\"reloaded\"").then_some(()) })
        .await;
}

/// Another tool's file is recognized, and migrates to a valid configuration.
#[test]
fn another_tools_file_is_recognized_and_migrated() {
    let dir = tempfile::tempdir().unwrap();
    let frp = dir.path().join("frpc.toml");
    let migrated_file = dir.path().join("agent.yaml");
    let text =
        "serverAddr = \"gateway.example\"\n[[proxies]]\nname = \"web\"\ntype = \"http\"\nlocalPort = 80\n";
    std::fs::write(&frp, text).unwrap();
    let checked = run(piko(), &["config", "check", frp.to_str().unwrap()]);
    assert_eq!(checked.status.code(), Some(78));
    assert!(
        stderr_of(&checked).contains("a configuration file for frp; `piko migrate "),
        "{}",
        stderr_of(&checked)
    );
    let migrated = run(piko(), &["migrate", frp.to_str().unwrap(), "--out", migrated_file.to_str().unwrap()]);
    assert!(
        migrated.status.success() && stderr_of(&migrated).contains("converted from frp"),
        "{}",
        stderr_of(&migrated)
    );
    let checked = run(piko(), &["config", "check", "--kind", "agent", migrated_file.to_str().unwrap()]);
    assert!(checked.status.success(), "{}", stderr_of(&checked));
}
