//! Mistakes that templates and shells leave in environment variables.

use super::config_input::{Outcome, WorkDir};

const KEY: &str = "0123456789abcdef0123456789abcdef";

fn load(kind: &str, env: &[(&str, &str)]) -> Outcome {
    WorkDir::with(&[]).run(&format!("config print --effective {kind}"), env)
}

/// Returns what a node logs at startup. The missing secret file then ends it.
fn startup_log(env: &[(&str, &str)]) -> String {
    let ports = ["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"];
    let ports = ports.map(|port| format!("--{port}.bind-addr=127.0.0.1:0")).join(" ");
    let outcome = WorkDir::with(&[]).run(&format!("server {ports} --cluster.secret-file=none"), env);
    assert!(outcome.stderr.contains("cluster.secret_file: none"), "{outcome:?}");
    outcome.stderr
}

#[test]
fn an_empty_variable_cannot_remove_a_limit() {
    let dir = WorkDir::with(&[("agent.yaml", "connect: {max_connections: 1}")]);
    let line = "config print --effective agent -- --config.path=agent.yaml";
    let empty = dir.run(line, &[("PIKO_CONNECT_MAX_CONNECTIONS", "")]);
    assert_eq!(empty.code, Some(78), "{empty:?}");
    assert!(empty.stderr.contains("PIKO_CONNECT_MAX_CONNECTIONS: expected a non-negative"), "{empty:?}");
}

#[test]
fn a_reference_in_a_structured_variable_is_not_taken_for_a_key() {
    let plugins = (
        "PIKO_PLUGINS",
        "[{name: k, path: 'builtin:api-key', config: {keys: [{key: '${API_KEY}', tenant: a}]}}]",
    );
    let message = "PIKO_PLUGINS: plugins[0].config.keys[0].key: ${API_KEY} is not expanded";
    let dir = WorkDir::with(&[("server.yaml", "{}")]);
    let loaded = load("server", &[plugins, ("PIKO_CONFIG_EXPAND_ENV", "true"), ("API_KEY", KEY)]);
    assert!(loaded.code == Some(78) && loaded.stderr.contains(message), "{loaded:?}");
    let checked = dir.run("config check --kind server --expand-env server.yaml", &[plugins]);
    assert!(checked.stderr.contains(message), "{checked:?}");
    // Without expansion, a file gets a warning too.
    assert!(startup_log(&[plugins]).contains(message));
}

#[test]
fn an_empty_key_of_a_tenant_is_reported_if_no_other_applies() {
    let message = "proxy.tenants.a.auth.hmac_secret_key: is empty (PIKO_PROXY_TENANTS)";
    let empty = ("PIKO_PROXY_TENANTS", "{a: {domains: [a.test], auth: {hmac_secret_key: ''}}}");
    assert!(startup_log(&[empty]).contains(message));
    assert!(!startup_log(&[empty, ("PIKO_PROXY_AUTH_HMAC_SECRET_KEY", KEY)]).contains(message));
    let with_key = empty.1.replace("''", KEY);
    assert!(!startup_log(&[(empty.0, &with_key)]).contains(message));
}

#[test]
fn a_tenant_without_a_key_is_reported_unless_that_is_deliberate() {
    let message = "proxy.tenants.a.auth: has no key (PIKO_PROXY_TENANTS)";
    for (auth, warns) in [("{jwks: {cache_ttl: 7m}}", true), ("{}", false)] {
        let tenants = format!("{{a: {{domains: [a.test], auth: {auth}}}}}");
        assert_eq!(startup_log(&[("PIKO_PROXY_TENANTS", &tenants)]).contains(message), warns, "{auth}");
    }
}

#[test]
fn a_list_in_brackets_is_refused() {
    let variable = "PIKO_PROXY_ACCESS_LOG_REQUEST_HEADERS_BLOCK_LIST";
    for list in [r#"["x-secret","x-key"]"#, "[x-secret, x-key]", "[x-secret]"] {
        let outcome = load("server", &[(variable, list)]);
        assert_eq!(outcome.code, Some(78), "{outcome:?}");
        assert!(
            outcome.stderr.contains(&format!("{variable}: separate the items with commas")),
            "{outcome:?}"
        );
    }
    let addresses = load("server", &[("PIKO_CLUSTER_JOIN", "[::1]:8003,[::1]")]);
    assert!(addresses.stdout.contains(r#"join: ["[::1]:8003","[::1]"]"#), "{addresses:?}");
}

#[test]
fn a_secret_that_is_read_as_a_key_is_not_shown() {
    for (auth, hint) in [
        ("{hmac_secret_key: pass,hunter2}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,hunter2.hunter2}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,hunter2:tail}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,hunter2: tail}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass, hunter2.hunter2: tail}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,'hunter2'}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,?hunter2}", "a value with a comma needs quotes"),
        ("{jwks: {endpoint: https://user:pass,hunter2: tail}}", "a value with a comma needs quotes"),
        ("{'hmac_secret_key': pass,hunter2: tail}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,&anchor hunter2}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,!tag hunter2}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,hunter2 #tail\n }", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,hunter2`tail}", "a value with a comma needs quotes"),
        ("{hmac_secret_key: pass,issuer: a,hunter2: tail}", "a value with a comma needs quotes"),
        ("{hmac_secret_key=hunter2}", "hmac_secret_key: needs a colon and a space"),
        ("{issuer: a, hmac_secret_key=hunter2.hunter2}", "hmac_secret_key: needs a colon and a space"),
        ("{hmac_secret_key hunter2}", "hmac_secret_key: needs a colon and a space"),
        ("{hmac_secrt_key hunter2}", "has a key without a value"),
        ("{hunter2}", "has a key without a value"),
        ("{hunter2.hunter2==}", "has a key without a value"),
        ("{hmac_secret_key:hunter2.x,x}", "hmac_secret_key: needs a space after its colon"),
        ("{hmac_secret_key:hunter2.hunter2}", "hmac_secret_key: needs a space after its colon"),
    ] {
        let tenants = format!("[{{id: a, auth: {auth}}}]");
        let dir = WorkDir::with(&[("server.yaml", &format!("upstream: {{tenants: {tenants}}}"))]);
        let from_variable = load("server", &[("PIKO_UPSTREAM_TENANTS", &tenants)]);
        let from_file = dir.run("config print --effective server -- --config.path=server.yaml", &[]);
        let checked = dir.run("config check server.yaml", &[]);
        for outcome in [from_variable, from_file, checked] {
            assert!(outcome.stderr.contains(hint) && !outcome.stderr.contains("hunter2"), "{outcome:?}");
        }
    }
}

#[test]
fn the_rest_of_a_login_or_a_repeated_part_of_a_secret_is_not_shown() {
    for text in [
        "listeners: [{endpoint_id: a, addr: 3000, basic_auth: al:pass,hunter2: tail}]",
        "cluster: {secret: pass,hunter2: !x }",
        "cluster: {secret: pass,hunter2: !!x }",
        "cluster: {secret: pass, hunter2: !x }",
        "cluster: {secret: pass,hunter2,hunter2}",
        "cluster: {secret: pass,hunter2: a,hunter2: b}",
    ] {
        let outcome = WorkDir::with(&[("piko.yaml", text)]).run("config check piko.yaml", &[]);
        assert!(
            outcome.stderr.contains("needs quotes") && !outcome.stderr.contains("hunter2"),
            "{outcome:?}"
        );
    }
}

#[test]
fn a_secret_in_place_of_a_path_is_not_shown() {
    for (name, secret) in [
        ("PIKO_PROXY_TLS_KEY", "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"),
        ("PIKO_PROXY_TLS_KEY", "LS0tLS1CRUdJTiBhunter2"),
        ("PIKO_DYNAMIC_TOKEN_FILE", "eyJhbGciOiJIUzI1NiJ9.e30.hunter2"),
    ] {
        let outcome = load("server", &[("PIKO_PROXY_TLS_CERT", "cert.pem"), (name, secret)]);
        assert_eq!(outcome.code, Some(78), "{outcome:?}");
        assert!(outcome.stderr.contains("takes the path of a file"), "{outcome:?}");
        assert!(!outcome.stderr.contains("hunter2"), "{outcome:?}");
    }
}

fn check_server(text: &str) -> Outcome {
    WorkDir::with(&[("server.yaml", text)]).run("config check --kind server server.yaml", &[])
}

fn with_request_headers(set: &str) -> String {
    format!("proxy: {{endpoints: {{a: {{headers: {{request: {{set: {set}}}}}}}}}}}")
}

#[test]
fn a_value_that_yaml_would_lose_is_refused() {
    for (text, hint) in [
        (with_request_headers("{Authorization:Bearer hunter2}"), "a colon needs a space after it"),
        (with_request_headers("{cache-control: no-cache, hunter2}"), "a value with a comma needs quotes"),
        (
            "plugins: [{name: a, path: a.wasm, secrets: {key:hunter2}}]".into(),
            "a colon needs a space after it",
        ),
        (
            "cluster:\n  secret: !hunter2\n".into(),
            "cluster.secret: text that begins with ! or & needs quotes",
        ),
        (
            "cluster:\n  secret: &hunter2\n".into(),
            "cluster.secret: text that begins with ! or & needs quotes",
        ),
        ("cluster:\n  secret:  &hunter2\n".into(), "text that begins with ! or & needs quotes"),
        ("cluster:\n  'secret': &hunter2\n".into(), "text that begins with ! or & needs quotes"),
        ("cluster:\r  secret: &hunter2\r  node_id: a\r".into(), "text that begins with ! or & needs quotes"),
        (
            "# Zürich 😀\nproxy:\n  auth:\n    hmac_secret_key: !!hunter2\n".into(),
            "4:5: proxy.auth.hmac_secret_key: text that",
        ),
        ("auth:\n  token_hmac_secret_key: !!hunter2\n".into(), "text that begins with ! or & needs quotes"),
        (
            "plugins: [{name: a, path: a.wasm, config: {key: !!hunter2 }}]".into(),
            "plugins[0].config.key: text that",
        ),
        ("cluster:\n  secret: !pass hunter2\n".into(), "text that begins with ! needs quotes"),
        (with_request_headers("{x-key: &hunter2 }"), "text that begins with ! or & needs quotes"),
        (with_request_headers("{vary: accept, proxy}"), "a value with a comma needs quotes"),
        (with_request_headers("{<<: [{vary: accept, hunter2}]}"), "a value with a comma needs quotes"),
        ("cluster:\n  secret: !!int hunter2\n".into(), "text that begins with ! needs quotes"),
        ("proxy:\n  auth:\n    hmac_secret_key: #hunter2\n".into(), "text that begins with # needs quotes"),
        ("cluster:\n  secret: @hunter2\n".into(), "text that begins with @, % or ` needs quotes"),
    ] {
        let outcome = check_server(&text);
        assert_eq!(outcome.code, Some(78), "{outcome:?}");
        assert!(outcome.stderr.contains(hint) && !outcome.stderr.contains("hunter2"), "{outcome:?}");
    }
}

#[test]
fn a_key_that_yaml_reads_as_empty_does_not_open_the_port() {
    for value in
        ["|#hunter2", ">-#hunter2", "''#hunter2", "\n      !!hunter2", "# A comment\n      &a !!hunter2"]
    {
        let outcome = check_server(&format!("proxy:\n  auth:\n    hmac_secret_key: {value}\n"));
        assert_eq!(outcome.code, Some(78), "{outcome:?}");
        assert!(
            outcome.stderr.contains("needs quotes") && !outcome.stderr.contains("hunter2"),
            "{outcome:?}"
        );
    }
}

#[test]
fn an_escape_in_the_name_does_not_hide_a_lost_value() {
    for text in [
        "proxy:\n  auth:\n    \"hmac_secret_ke\\x79\": !!hunter2\n",
        "auth:\n  \"token_hmac_secret_ke\\x79\": !!hunter2\n",
        "cluster:\n  \"secre\\x74\": &hunter2\n",
    ] {
        let outcome = check_server(text);
        assert_eq!(outcome.code, Some(78), "{outcome:?}");
        assert!(
            outcome.stderr.contains("write the name plainly") && !outcome.stderr.contains("hunter2"),
            "{outcome:?}"
        );
    }
}

#[test]
fn a_value_that_is_left_out_on_purpose_is_accepted() {
    for text in [
        with_request_headers("{x-a: b,x-b: }"),
        with_request_headers(r#"{"x-a":null}"#),
        with_request_headers("{&name x-a: , x-b: &empty '', x-c: !!str , x-d: *empty}"),
        "cluster:\n  secret:  # The old line was, secret: &old\n".into(),
        "proxy:\n  auth:\n    issuer: '' #1\n    audience: |\n    hmac_secret_key: \"\"\n".into(),
        with_request_headers(r##"{"x-a":"","x-b":"#1"}"##),
        format!("cluster:\n  secret: &shared {KEY}\n  previous_secret:\n"),
    ] {
        let outcome = check_server(&text);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }
}

#[test]
fn the_check_reports_an_invalid_variable() {
    let dir = WorkDir::with(&[("agent.yaml", "endpoints: [a/1]\nconnect: {url: 'http://127.0.0.1:1'}")]);
    for (line, code) in [("config check agent.yaml", 0), ("config check --live agent.yaml", 78)] {
        let outcome = dir.run(line, &[("PIKO_CONNECT_TIMEOUT", "soon")]);
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert!(
            outcome.stderr.contains("PIKO_CONNECT_TIMEOUT: \"soon\" is not a valid duration"),
            "{outcome:?}"
        );
    }
}
