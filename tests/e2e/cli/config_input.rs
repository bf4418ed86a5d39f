//! Configuration from other releases and from Piko in Go: spellings, removed keys, values and paths.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::piko;

const KEY: &str = "0123456789abcdef0123456789abcdef";
/// A node with these variables has no open port to warn about.
const ON_LOOPBACK: [(&str, &str); 2] =
    [("PIKO_UPSTREAM_BIND_ADDR", "127.0.0.1:8001"), ("PIKO_ADMIN_BIND_ADDR", "127.0.0.1:8002")];

/// A working directory for `piko`, which is also its home.
pub(crate) struct WorkDir(TempDir);

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl WorkDir {
    pub(crate) fn with(files: &[(&str, &str)]) -> WorkDir {
        let dir = WorkDir(tempfile::tempdir().unwrap());
        for (name, text) in files {
            dir.write(name, text);
        }
        dir
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Runs `piko` with `line` split at whitespace.
    pub(crate) fn run(&self, line: &str, env: &[(&str, &str)]) -> Outcome {
        self.run_args(line.split_whitespace(), env)
    }

    pub(crate) fn run_args<'a>(&self, args: impl Iterator<Item = &'a str>, env: &[(&str, &str)]) -> Outcome {
        let mut command = Command::new(piko());
        command.args(args).current_dir(self.path()).env("HOME", self.path());
        command.env("XDG_CONFIG_HOME", self.path().join(".config"));
        let output = command.envs(env.iter().copied()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Outcome { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    fn effective(&self, kind: &str, flags: &str, env: &[(&str, &str)]) -> serde_yaml::Value {
        let outcome = self.run(&format!("config print --effective {kind} -- {flags}"), env);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        serde_yaml::from_str(&outcome.stdout).unwrap()
    }
}

#[test]
fn two_spellings_with_different_values_are_an_error_that_names_both() {
    let current = format!("upstream:\n  auth:\n    hmac_secret_key: {KEY}\n");
    let old = "auth:\n  token_hmac_secret_key: ''\n";
    let dir = WorkDir::with(&[
        ("both.yaml", &format!("{current}{old}")),
        ("current.yaml", &current),
        ("old.yaml", old),
        ("split.yaml", &format!("{current}include: old.yaml\n")),
    ]);
    let variable = "PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY";
    let old_variable = "PIKO_AUTH_TOKEN_HMAC_SECRET_KEY";
    let flag = "--upstream.auth.hmac-secret-key";
    let old_flag = "--auth.token-hmac-secret-key";
    let print = |flags: &str| format!("config print --effective server -- {flags}");
    for (line, env, names) in [
        ("config check both.yaml".into(), vec![], ["both.yaml:5:3", "both.yaml:3:5"]),
        ("migrate both.yaml".into(), vec![], ["both.yaml:5:3", "both.yaml:3:5"]),
        ("config check split.yaml".into(), vec![], ["old.yaml:2:3", "split.yaml:3:5"]),
        (print(&format!("{flag}={KEY} {old_flag}=")), vec![], [flag, old_flag]),
        (print(""), vec![(variable, KEY), (old_variable, "")], [variable, old_variable]),
        (print("--config.path=current.yaml"), vec![(old_variable, "")], [old_variable, "current.yaml:3:5"]),
        (print(&format!("{old_flag}=")), vec![(variable, KEY)], [old_flag, variable]),
    ] {
        let Outcome { code, stdout, stderr } = dir.run(&line, &env);
        assert_eq!((code, stdout.as_str()), (Some(78), ""), "{line}: {stderr}");
        assert!(names.iter().all(|name| stderr.contains(name)) && !stderr.contains(KEY), "{line}: {stderr}");
    }
}

#[test]
fn spellings_may_agree_and_a_higher_layer_wins_under_either() {
    let dir = WorkDir::with(&[("a.yaml", "proxy: {timeout: 2m, gateway_timeout: 120s}\n")]);
    let timeout = |flags: &str| dir.effective("server", flags, &[])["proxy"]["timeout"].clone();
    assert_eq!(timeout("--config.path=a.yaml"), "2m");
    assert_eq!(timeout("--config.path=a.yaml --proxy.gateway-timeout=5s"), "5s");
    assert_eq!(timeout("--proxy.timeout=1s --proxy.timeout=2s"), "2s");
}

#[test]
fn a_removed_key_is_accepted_and_names_its_replacement_if_it_is_set() {
    let dir = WorkDir::with(&[
        (
            "unset.yaml",
            "admin: {tls: {client: {root_cas: null, server_name: '', insecure_skip_verify: false}}}",
        ),
        ("set.yaml", "admin:\n  tls:\n    client:\n      root_cas: ca.pem\n"),
    ]);
    let unset = dir.run("config check unset.yaml", &ON_LOOPBACK);
    assert_eq!((unset.code, unset.stderr.as_str()), (Some(0), ""));
    let names_replacement = |outcome: &Outcome, origin: &str| {
        let mut lines = outcome.stderr.lines();
        assert!(
            lines.any(|line| line.contains(origin) && line.contains("cluster.peer.tls.client")),
            "{outcome:?}"
        );
    };
    for command in ["config check", "migrate"] {
        let set = dir.run(&format!("{command} set.yaml"), &[]);
        assert_eq!(set.code, Some(0), "{set:?}");
        names_replacement(&set, "set.yaml:4:7: admin.tls.client.root_cas");
    }
    // The missing secret file makes the node exit after it logs the warnings.
    let ports = ["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"];
    let ports = ports.map(|port| format!("--{port}.bind-addr=127.0.0.1:0")).join(" ");
    let line = format!("server {ports} --cluster.secret-file=none --admin.tls.client.insecure-skip-verify");
    let started = dir.run(&line, &[("PIKO_ADMIN_TLS_CLIENT_CERT", "a.pem")]);
    names_replacement(&started, "--admin.tls.client.insecure-skip-verify");
    names_replacement(&started, "PIKO_ADMIN_TLS_CLIENT_CERT");
}

#[test]
fn values_and_flags_of_piko_in_go_keep_their_meaning() {
    let server = "proxy:\n  access_log: false\n  tls: {enabled: false, cert: c, key: k}\n\
                  \x20 endpoints: {1001: {timeout: 1s}}\n\
                  upstream:\n  auth:\n    issuer:\n    audience: 1.10\n    jwks: {timeout: 0s}\ncluster: {abort_if_join_fails: no, node_id: 7}\n";
    let agent = "listeners:\n- {endpoint_id: 1001, addr: ':3000', protocol: '', access_log: off}\n";
    let dir = WorkDir::with(&[("server.yaml", server), ("agent.yaml", agent)]);
    let config = dir.effective("server", "--config.path=server.yaml", &[]);
    assert_eq!(config["proxy"]["access_log"]["disable"], true);
    assert!(config["proxy"]["tls"]["cert"].is_null());
    assert_eq!(config["proxy"]["endpoints"]["1001"]["timeout"], "1s");
    assert_eq!(config["upstream"]["auth"]["audience"], "1.10");
    assert_eq!(config["cluster"]["abort_if_join_fails"], false);
    assert_eq!(config["cluster"]["node_id"], "7");
    assert_eq!(config["upstream"]["auth"]["jwks"]["timeout"], "5s");
    let config = dir.effective("agent", "--config.path=agent.yaml --access-log=false", &[]);
    assert_eq!(config["listeners"][0]["endpoint_id"], "1001");
    assert_eq!(config["listeners"][0]["access_log"]["disable"], true);
    assert_eq!(config["access_log"]["disable"], true);
    let flags =
        "--usage.disable --config.expand-env=true --cluster.abort-if-join-fails=0 --proxy.tls.enabled=false";
    assert_eq!(dir.effective("server", flags, &[])["cluster"]["abort_if_join_fails"], false);
    assert_eq!(dir.run("-v", &[]).stdout, format!("piko {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn a_protection_without_a_value_is_an_error_not_the_default() {
    for (text, key) in [
        ("upstream:\n  auth:\n    rsa_public_key:\n", "upstream.auth.rsa_public_key"),
        ("upstream:\n  auth:\n    hmac_secret_key:\n", "upstream.auth.hmac_secret_key"),
        ("proxy:\n  tls:\n    enabled: true\n", "proxy.tls.enabled"),
        ("proxy:\n  endpoints:\n    a: {access: {allow_ips: }}\n", "a.access.allow_ips"),
        ("proxy:\n  endpoints:\n    a: {access: {any_of: }}\n", "a.access.any_of"),
        ("proxy:\n  endpoints:\n    a: {access: }\n", "a.access"),
        ("proxy:\n  endpoints:\n    a: {access: {any_of: [{token: {claims: }}]}}\n", "token.claims"),
        ("proxy:\n  endpoints:\n    a: {access: {any_of: [{login: {name: s, claims: }}]}}\n", "login.claims"),
        (
            "proxy:\n  endpoints:\n    a: {access: {any_of: [{client_cert: {ca_file: c, names: }}]}}\n",
            ".names",
        ),
        (
            "proxy:\n  endpoints:\n    a: {routes: [{path: /a, public: true, methods: }]}\n",
            "routes[0].methods",
        ),
    ] {
        let outcome = WorkDir::with(&[("a.yaml", text)]).run("config check a.yaml", &[]);
        assert_eq!(outcome.code, Some(78), "{text}");
        assert!(outcome.stderr.contains("a.yaml:3:") && outcome.stderr.contains(key), "{outcome:?}");
    }
}

#[test]
fn an_empty_variable_or_flag_cannot_disable_a_guard() {
    let server = format!(
        "proxy: {{endpoints: {{a: {{internal: true}}}}, tenants: {{acme: {{}}}}}}\n\
         plugins: [{{name: a, path: 'builtin:api-key'}}]\n\
         dynamic: {{url: 'http://127.0.0.1:1/'}}\n\
         upstream: {{auth: {{hmac_secret_key: {KEY}, audience: agents}}}}\n"
    );
    let old = format!("auth: {{token_hmac_secret_key: {KEY}}}\n");
    let agent = "listeners: [{endpoint_id: a, addr: 1, allow_ips: ['::1']}]\n";
    let dir = WorkDir::with(&[("server.yaml", &server), ("old.yaml", &old), ("agent.yaml", agent)]);
    for (kind, file, variable, value) in [
        ("server", "server.yaml", "PIKO_PLUGINS", ""),
        ("server", "server.yaml", "PIKO_DYNAMIC_URL", ""),
        ("server", "server.yaml", "PIKO_PROXY_ENDPOINTS", " "),
        ("server", "server.yaml", "PIKO_PROXY_TENANTS", "null"),
        ("server", "server.yaml", "PIKO_UPSTREAM_AUTH_AUDIENCE", ""),
        ("server", "server.yaml", "PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY", ""),
        ("server", "old.yaml", "PIKO_AUTH_TOKEN_HMAC_SECRET_KEY", ""),
        ("agent", "agent.yaml", "PIKO_LISTENERS", ""),
    ] {
        let load = format!("config print --effective {kind} -- --config.path={file}");
        for line in [load, format!("config check --kind {kind} {file}")] {
            let Outcome { code, stderr, .. } = dir.run(&line, &[(variable, value)]);
            assert_eq!(code, Some(78), "{variable} {line}: {stderr}");
            assert!(stderr.contains(&format!("{variable}: is empty")) && !stderr.contains(KEY), "{stderr}");
        }
    }
    let flag = dir.run(
        "config print --effective server -- --config.path=server.yaml --upstream.auth.hmac-secret-key=",
        &[],
    );
    assert!(flag.code == Some(78) && flag.stderr.contains("would not require a token"), "{flag:?}");
    // Nothing is lost, the removal is explicit, or another key takes over.
    let replaced =
        [("PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY", ""), ("PIKO_UPSTREAM_AUTH_JWKS_ENDPOINT", "file:///k")];
    for env in [&[("PIKO_UPSTREAM_TENANTS", "")][..], &[("PIKO_PLUGINS", "[]")], &replaced] {
        dir.effective("server", "--config.path=server.yaml", env);
    }
}

#[test]
fn a_misspelled_variable_cannot_leave_a_port_open() {
    let load = |env: &[(&str, &str)]| WorkDir::with(&[]).run("config print --effective server", env);
    for name in ["PIKO_PROXY_AUTH_HMAC_SECRET", "PIKO_PROXY_AUTH_JWKS_URL", "PIKO_PORXY_AUTH_RSA_PUBLIC_KEY"]
    {
        let Outcome { code, stderr, .. } = load(&[(name, KEY)]);
        assert!(code == Some(78) && stderr.contains("did you mean PIKO_PROXY_AUTH_"), "{name}: {stderr}");
        assert_eq!(load(&[(name, KEY), ("PIKO_PROXY_AUTH_HMAC_SECRET_KEY", KEY)]).code, Some(0));
    }
    assert_eq!(load(&[("PIKO_PROXY_AUTH_URL", "http://localhost")]).code, Some(0));
}

/// A check may run where the variables of the node are not set.
#[test]
fn a_guard_that_lacks_a_variable_stops_the_node_and_a_live_check() {
    let ports = "cluster: {gossip: {bind_addr: '127.0.0.1:0'}, peer: {bind_addr: '127.0.0.1:0'}}\n\
                 proxy: {bind_addr: '127.0.0.1:0'}\nupstream: {bind_addr: '127.0.0.1:0'}\n";
    for (auth, variable, message) in [
        ("{issuer: x}", "PIKO_ADMIN_AUTH_HMAC_SECRET_KEY", "admin.auth: has no key"),
        ("{audience: x, hmac_secret_key: '${ADMIN_KEY}'}", "ADMIN_KEY", "ADMIN_KEY is not set"),
    ] {
        let text = format!("{ports}admin: {{bind_addr: '127.0.0.1:0', auth: {auth}}}\n");
        let dir = WorkDir::with(&[("a.yaml", &text)]);
        // The missing secret file ends a node that accepts its keys.
        let started =
            dir.run("server --config.path=a.yaml --config.expand-env --cluster.secret-file=none", &[]);
        assert!(started.code == Some(78) && started.stderr.contains(message), "{started:?}");
        for (line, code) in
            [("config check --expand-env --live a.yaml", 78), ("config check --expand-env a.yaml", 0)]
        {
            let unset = dir.run(line, &[]);
            assert!(unset.code == Some(code) && unset.stderr.contains(message), "{line}: {unset:?}");
            let set = dir.run(line, &[(variable, KEY)]);
            assert!(set.code == Some(0) && !set.stderr.contains(message), "{line}: {set:?}");
        }
    }
}

#[test]
fn a_relative_path_is_found_in_the_working_directory_then_beside_its_file() {
    let server = "include: more/plugins.yaml\ncluster: {secret_file: ~/secret}\n\
                  proxy: {tls: {cert: cert, key: key, client_cas: missing}, error_pages: {dir: pages}}\n\
                  upstream: {auth: {jwks: {endpoint: 'file://keys.json'}}}\n";
    let dir = WorkDir::with(&[
        ("etc/server.yaml", server),
        ("etc/more/plugins.yaml", "plugins: [{name: a, path: a.wasm, config: {path: a.wasm}}]\n"),
    ]);
    for name in ["etc/cert", "etc/key", "key", "etc/pages/502.html", "etc/keys.json", "etc/more/a.wasm"] {
        dir.write(name, "");
    }
    let config = dir.effective("server", "--config.path=etc/server.yaml", &[]);
    let tls = &config["proxy"]["tls"];
    let root = dir.path().display();
    assert_eq!([&tls["cert"], &tls["key"], &tls["client_cas"]], ["etc/cert", "key", "missing"]);
    assert_eq!(config["proxy"]["error_pages"]["dir"], "etc/pages");
    assert_eq!(config["plugins"][0]["path"], "etc/more/a.wasm");
    assert_eq!(config["cluster"]["secret_file"], format!("{root}/secret"));
    assert_eq!(config["upstream"]["auth"]["jwks"]["endpoint"], format!("file://{root}/etc/keys.json"));
    let by_flag = dir.effective("server", "--config.path=etc/server.yaml --proxy.tls.cert=cert", &[]);
    assert_eq!(by_flag["proxy"]["tls"]["cert"], "cert");
}

#[test]
fn a_missing_key_set_is_named_and_causes_no_other_message() {
    let server = |endpoint: &str| {
        format!(
            "proxy:\n  auth: {{jwks: {{endpoint: '{endpoint}'}}}}\n  endpoints: {{shop: {{access: {{any_of: [token: {{}}]}}}}}}\n\
             upstream: {{bind_addr: '127.0.0.1:8001'}}\nadmin: {{bind_addr: '127.0.0.1:8002'}}\n"
        )
    };
    let dir = WorkDir::with(&[("server.yaml", &server("file://keys.json"))]);
    let outcome = dir.run("config check server.yaml", &[]);
    let messages: Vec<_> = outcome.stderr.lines().collect();
    assert_eq!((outcome.code, messages.len()), (Some(78), 1), "{outcome:?}");
    assert!(messages[0].contains("proxy.auth.jwks.endpoint: cannot find the file keys.json;"), "{outcome:?}");

    // The check looks for the same file as the node.
    dir.write("my keys.json", "");
    let root = dir.path().display();
    for (endpoint, is_missing) in [
        (format!("file://{root}/my%20keys.json"), false),
        (format!("file://localhost{root}/my keys.json"), false),
        (format!("file:{root}/keys.json"), true),
        ("file://".to_owned(), true),
    ] {
        dir.write("server.yaml", &server(&endpoint));
        let outcome = dir.run("config check server.yaml", &[]);
        assert_eq!(
            (outcome.code, outcome.stderr.contains("cannot read")),
            (Some(0), is_missing),
            "{outcome:?}"
        );
    }
}

#[test]
fn service_install_names_paths_that_the_service_would_not_find() {
    let dir = WorkDir::with(&[("etc/beside", "t"), ("only-here", "t")]);
    for (path, warns) in [("beside", false), ("only-here", true), ("~/only-here", true)] {
        dir.write("etc/agent.yaml", &format!("connect: {{token_file: {path}}}\n"));
        let outcome = dir.run("service install agent --config.path etc/agent.yaml --unit-dir etc", &[]);
        assert_eq!(
            (outcome.code, outcome.stdout.contains("connect.token_file")),
            (Some(0), warns),
            "{outcome:?}"
        );
        assert!(dir.path().join("etc/piko-agent.service").exists());
    }
}

#[test]
fn no_message_quotes_the_part_of_a_password_after_a_dollar() {
    for password in ["ab$Hunter2", "ab${Hunter2}", "ab$HUNTER2", "${PASSWORD:Hunter2}"] {
        let dir = WorkDir::with(&[(
            "a.yaml",
            &format!("store: {{url: 'redis://:{password}@host', prefix: '{password}'}}"),
        )]);
        for flags in ["", " --expand-env"] {
            let outcome = dir.run(&format!("config check a.yaml{flags}"), &[]);
            assert!(!format!("{outcome:?}").to_lowercase().contains("hunter2"), "{outcome:?}");
        }
    }
}

#[test]
fn no_error_quotes_a_password_in_a_url_or_after_a_comma() {
    for text in [
        "cluster: {secret: ab,Hunter2}",
        "traces: {endpoint: 'htp://u:Hunter2@localhost'}",
        "proxy: {public_url: 'https://u:Hunter2@localhost'}",
        "listeners: [{endpoint_id: a, addr: 'https://u:Hunter2/x@localhost'}]",
    ] {
        let outcome = WorkDir::with(&[("a.yaml", text)]).run("config check a.yaml", &[]);
        assert!(outcome.code == Some(78) && !outcome.stderr.contains("Hunter2"), "{outcome:?}");
    }
}
