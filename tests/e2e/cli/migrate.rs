//! `piko migrate`: a result either protects what the original did, or stops every start.

use serde_yaml::Value;

use crate::cli::config_input::{Outcome, WorkDir};

/// Migrates a file. Also returns the exit code of `config check` for the result.
pub(crate) fn migrate(name: &str, text: &str) -> (Outcome, Option<i32>) {
    let dir = WorkDir::with(&[(name, text)]);
    let outcome = dir.run(&format!("migrate {name}"), &[]);
    dir.write("new.yaml", &outcome.stdout);
    let checked = dir.run("config check new.yaml", &[]).code;
    (outcome, checked)
}

/// Asserts a usable result with these listeners.
#[track_caller]
pub(crate) fn assert_listeners(name: &str, text: &str, expected: &str) -> Outcome {
    let (outcome, checked) = migrate(name, text);
    assert_eq!((outcome.code, checked), (Some(0), Some(0)), "{outcome:?}");
    assert_eq!(yaml(&outcome.stdout)["listeners"], yaml(expected), "{outcome:?}");
    assert!(!outcome.stderr.contains("hunter2"), "{outcome:?}");
    outcome
}

/// Asserts a result that no agent starts with, because of this one protection.
#[track_caller]
fn assert_guarded(name: &str, text: &str, protection: &str) {
    let (outcome, checked) = migrate(name, text);
    assert_eq!((outcome.code, checked), (Some(78), Some(78)), "{text}\n{outcome:?}");
    assert_eq!(yaml(&outcome.stdout)["remove_once_guarded"], Value::from(vec![protection]), "{outcome:?}");
    assert!(outcome.stderr.contains(protection) && !outcome.stderr.contains("hunter2"), "{outcome:?}");
}

pub(crate) fn yaml(text: &str) -> Value {
    serde_yaml::from_str(text).unwrap()
}

#[test]
fn frp_proxies_become_listeners() {
    let file = r#"
serverAddr = "::1"
auth.token = "hunter2"
log.level = "info"
start = ["nas.shell", "nas.files", "web", "off", "dns"]
proxies = [
  { name = "nas.shell", type = "tcp", localIP = "::1", localPort = 22, transport.proxyProtocolVersion = "v2" },
  { name = "nas.files", type = "tcp", localPort = 445, remotePort = 6000, transport.useEncryption = true },
  { name = "web", type = "http", localPort = 80, customDomains = ["Shop.example.com", "shop.lan"], locations = ["/"], httpUser = "me", httpPassword = "hunter2" },
  { name = "off", type = "tcp", localPort = 1, enabled = false },
  { name = "unlisted", type = "tcp", localPort = 2 },
  { name = "dns", type = "udp", localPort = 53, unheardOf = true },
]
"#;
    let expected = "- {endpoint_id: nas.shell, addr: '[::1]:22', protocol: tcp, proxy_protocol: v2}\n\
                    - {endpoint_id: nas.files, addr: '127.0.0.1:445', protocol: tcp, remote_port: 6000}\n\
                    - {endpoint_id: shop-example-com, addr: '127.0.0.1:80', basic_auth: 'me:hunter2', hosts: [shop.example.com]}\n\
                    - {endpoint_id: shop-lan, addr: '127.0.0.1:80', basic_auth: 'me:hunter2', hosts: [shop.lan]}\n";
    let outcome = assert_listeners("frpc.toml", file, expected);
    assert_eq!(yaml(&outcome.stdout)["connect"]["url"], "https://[::1]:8001");
    for name in ["off", "unlisted", "dns"] {
        assert!(outcome.stderr.contains(&format!("proxies.{name}: is not published")), "{outcome:?}");
    }
}

#[test]
fn frp_ini_has_ranges_a_default_type_and_merged_sections() {
    let file = "[common]\r\ntoken = hunter2\r\n[range:game]\r\nlocal_port = 6000-6001,6010\r\n\
                [web]\r\ntype = http\r\nlocal_port = 80\r\nhttp_user = me\r\n[web]\r\nhttp_pwd = hunter2\r\n";
    let expected = "- {endpoint_id: game_0, addr: '127.0.0.1:6000', protocol: tcp}\n\
                    - {endpoint_id: game_1, addr: '127.0.0.1:6001', protocol: tcp}\n\
                    - {endpoint_id: game_2, addr: '127.0.0.1:6010', protocol: tcp}\n\
                    - {endpoint_id: web, addr: '127.0.0.1:80', basic_auth: 'me:hunter2'}\n";
    assert_listeners("frpc.ini", file, expected);
    let (outcome, _) = migrate("frpc.ini", "[common]\n[range:all]\nlocal_port = 1-65535\n");
    assert!(outcome.code == Some(78) && outcome.stderr.contains("limit of 10000 listeners"), "{outcome:?}");
}

#[test]
fn frp_ini_may_have_indented_comments_and_quotes() {
    let file = "[common]\n  # the site\n  [web]\n  type = \"http\"\n  local_port = 80\n  meta_x = 'tis\n  \
                # login\n  http_user = me\n  http_pwd = \"hunter2\"'\n";
    assert_listeners(
        "frpc.ini",
        file,
        r#"[{endpoint_id: web, addr: '127.0.0.1:80', basic_auth: 'me:"hunter2"'''}]"#,
    );
}

#[test]
fn a_failed_migration_leaves_no_file() {
    let old = "proxies: [{name: a, type: https, localPort: 1, customDomains: [a.example.org]}]";
    let dir = WorkDir::with(&[("old.yaml", old), ("taken.yaml", "")]);
    assert_ne!(dir.run("migrate old.yaml --out taken.yaml --node-out node.yaml", &[]).code, Some(0));
    let retry = dir.run("migrate old.yaml --out new.yaml --node-out node.yaml", &[]);
    assert!(retry.code == Some(0) && retry.stderr.contains("node.yaml"), "{retry:?}");
}

#[test]
fn ports_and_custom_domains_carry_over() {
    let file = "proxies:\n\
                - {name: dns, type: udp, localPort: 53, remotePort: 5353}\n\
                - {name: any, localPort: 22, remotePort: 0}\n\
                - {name: vault, type: https, localPort: 8200, customDomains: [Vault.example.org]}\n\
                - {name: all, type: http, localPort: 80, customDomains: ['*.example.org']}\n";
    let expected = "- {endpoint_id: dns, addr: '127.0.0.1:53', protocol: udp, remote_port: 5353}\n\
                    - {endpoint_id: any, addr: '127.0.0.1:22', protocol: tcp, remote_port: auto}\n\
                    - {endpoint_id: vault-example-org-tls, addr: '127.0.0.1:8200', protocol: tcp}\n\
                    - {endpoint_id: wildcard-example-org, addr: '127.0.0.1:80', hosts: ['*.example.org']}\n";
    let outcome = assert_listeners("frpc.yaml", file, expected);
    assert!(
        outcome.stderr.contains("any: gets a port that the nodes choose; if another machine"),
        "{outcome:?}"
    );
    let (_, snippet) = outcome.stderr.split_once("configuration of every node:\n").unwrap();
    assert_eq!(
        yaml(snippet)["proxy"],
        yaml("endpoints: {vault-example-org-tls: {hosts: [vault.example.org], tls: passthrough}}")
    );

    let file = "[common]\n[range:game]\ntype = udp\nlocal_port = 6000-6001\nremote_port = 7000,7005\n";
    let expected = "- {endpoint_id: game_0, addr: '127.0.0.1:6000', protocol: udp, remote_port: 7000}\n\
                    - {endpoint_id: game_1, addr: '127.0.0.1:6001', protocol: udp, remote_port: 7005}\n";
    assert_listeners("frpc.ini", file, expected);

    let file = "tunnels: {ssh: {proto: tcp, addr: 22, remote_addr: '1.tcp.ngrok.io:20022'}, \
                web: {addr: 80, domain: www.example.org}}";
    let expected = "- {endpoint_id: ssh, addr: '22', protocol: tcp, remote_port: 20022}\n\
                    - {endpoint_id: www-example-org, addr: '80', hosts: [www.example.org]}\n";
    assert_listeners("ngrok.yml", file, expected);
}

#[test]
fn frps_becomes_a_node_that_keeps_its_restrictions() {
    let file = "bindPort = 7000\nproxyBindAddr = \"127.0.0.1\"\nvhostHTTPPort = 8080\n\
                subDomainHost = \"example.com\"\nallowPorts = [{ start = 2000, end = 3000 }, { single = 22 }]\n";
    let (outcome, checked) = migrate("frps.toml", file);
    assert_eq!((outcome.code, checked), (Some(0), Some(0)), "{outcome:?}");
    let expected = "{upstream: {bind_addr: ':7000'}, admin: {bind_addr: '127.0.0.1:8002'}, \
                    proxy: {bind_addr: '127.0.0.1:8080', domains: [example.com], ports: {range: 2000-3000}, \
                    anonymous_forward: false, trusted_proxies: []}}";
    assert_eq!(yaml(&outcome.stdout), yaml(expected));
    for (line, protection) in [
        ("auth.token = \"hunter2\"", "auth"),
        ("maxPortsPerClient = 2", "maxPortsPerClient"),
        ("transport.tls.force = true", "transport.tls.force"),
        ("transport.tls.trustedCaFile = \"ca.pem\"", "transport.tls.trustedCaFile"),
        ("webServer.password = \"hunter2\"", "webServer.password"),
        ("httpPlugins = [{ name = \"users\" }]", "httpPlugins"),
    ] {
        assert_guarded("frps.toml", &format!("{file}{line}\n"), protection);
    }
    assert_guarded("frps.ini", "[common]\nbind_port = 7000\ntoken = hunter2\n", "token");
}

#[test]
fn frp_templates_become_references_that_must_be_set() {
    let file = "[[proxies]]\nname = \"a\"\ntype = \"http\"\nlocalPort = {{ .Envs.PORT }}\n\
                httpUser = \"$me\"\nhttpPassword = \"{{ .Envs.PASSWORD }}\"\n";
    let (outcome, checked) = migrate("frpc.toml", file);
    assert_eq!((outcome.code, checked), (Some(78), Some(78)), "{outcome:?}");
    let expected = "[{endpoint_id: a, addr: '127.0.0.1:${PORT}', basic_auth: '$$me:${PASSWORD}'}]";
    assert_eq!(yaml(&outcome.stdout)["listeners"], yaml(expected));
    let dir = WorkDir::with(&[("new.yaml", &outcome.stdout)]);
    let expanded = dir.run("config check --expand-env new.yaml", &[("PORT", "80"), ("PASSWORD", "p")]);
    assert_eq!(expanded.code, Some(0), "{expanded:?}");
    let (outcome, _) = migrate("frpc.toml", &file.replace(".Envs.PASSWORD", "printf \"x\""));
    assert!(outcome.code == Some(78) && outcome.stderr.contains("frpc.toml:6:"), "{outcome:?}");
}

#[test]
fn ngrok_tunnels_and_endpoints_become_listeners() {
    let file = "version: 2\nauthtoken: hunter2\nregion: eu\ntunnels:\n\
                \x20 a: &login {proto: http, addr: 4000, host_header: rewrite, basic_auth: ['me:hunter2']}\n\
                \x20 b: {<<: *login, addr: 4001, host_header: preserve}\n\
                \x20 8443: {addr: 'https://localhost:8443'}\n\
                \x20 d: {addr: 'https://nas.lan', domain: nas.ngrok.app}\n\
                \x20 ssh: {proto: tcp, addr: 22, proxy_proto: 1}\n";
    let expected = "- {endpoint_id: a, addr: '4000', host_header: service, basic_auth: 'me:hunter2'}\n\
                    - {endpoint_id: b, addr: '4001', basic_auth: 'me:hunter2'}\n\
                    - {endpoint_id: '8443', addr: 'https://localhost:8443', tls: {insecure_skip_verify: true}}\n\
                    - {endpoint_id: nas, addr: 'https://nas.lan'}\n\
                    - {endpoint_id: ssh, addr: '22', protocol: tcp, proxy_protocol: v1}\n";
    assert!(assert_listeners("ngrok.yml", file, expected).stderr.contains("set tls.root_cas"));
    let file = "version: 3\nendpoints:\n\
                - {name: a, url: 'https://app.ngrok.app', upstream: {url: 9001, protocol: http2}}\n\
                - {name: db, url: 'tcp://', upstream: {url: 'tcp://db:5432'}, bindings: [public]}\n";
    let expected = "[{endpoint_id: app, addr: 'h2c://localhost:9001'}, {endpoint_id: db, addr: 'db:5432', protocol: tcp}]";
    assert_listeners("ngrok.yml", file, expected);
}

#[test]
fn cloudflared_rules_become_listeners_in_order() {
    let file = "tunnel: home\noriginRequest: {http2Origin: true, noTLSVerify: true, connectTimeout: 5s}\ningress:\n\
                - {hostname: app.example.com, service: 'http://localhost:8000'}\n\
                - {hostname: app.example.com, path: /unreachable, service: 'http://localhost:9000'}\n\
                - {hostname: tls.example.com, service: 'https://localhost:8443'}\n\
                - {hostname: ssh.example.com, service: 'ssh://[::1]'}\n\
                - {hostname: '*.old.example.com', service: 'http_status:404'}\n\
                - {hostname: blocked.old.example.com, service: 'http://localhost:9001'}\n\
                - {service: 'http_status:404'}\n";
    let expected = "- {endpoint_id: app-example-com, addr: 'http://localhost:8000', hosts: [app.example.com]}\n\
                    - {endpoint_id: tls-example-com, addr: 'https://localhost:8443', tls: {insecure_skip_verify: true}, hosts: [tls.example.com]}\n\
                    - {endpoint_id: ssh-example-com, addr: '[::1]:22', protocol: tcp}\n";
    assert_listeners("config.yml", file, expected);
    for only in ["url: localhost:1", "ingress: [{service: 'http://localhost:1'}]"] {
        let expected = "[{endpoint_id: home, addr: 'http://localhost:1'}]";
        assert_listeners("config.yml", &format!("tunnel: home\n{only}\n"), expected);
    }
}

#[test]
fn whatever_a_published_service_loses_counts_as_a_protection() {
    let site = "{name: a, type: http, localPort: 1, customDomains: [files.lan]";
    for (rest, protection) in [
        (", unheardOf: false}", "proxies.a.unheardOf"),
        (", locations: [/public]}", "proxies.a.locations"),
        (", httpPassword: [hunter2]}", "proxies.a.httpPassword"),
        (
            "}, {name: b, type: http, customDomains: [files.lan], locations: [/admin], plugin: {type: x}}",
            "proxies.b",
        ),
        ("}, {type: http, localPort: 1, subdomain: files-lan, httpUser: u, httpPassword: p}", "files-lan"),
    ] {
        assert_guarded("frpc.yaml", &format!("proxies: [{site}{rest}]"), protection);
    }
    for (file, protection) in [
        ("endpoints: [{name: a, url: 'https://a.internal', upstream: {url: 1}}]", "endpoints.a"),
        ("endpoints: [{name: a, url: 'tcp://a.INTERNAL:22', upstream: {url: 1}}]", "endpoints.a"),
        ("endpoints: [{name: a, bindings: [kubernetes], upstream: {url: 1}}]", "endpoints.a.bindings"),
        ("tunnels: {a: {addr: 1, domain: a.internal}}", "tunnels.a"),
        ("tunnels: {a: {addr: 1, labels: [edge=e]}}", "tunnels.a.labels"),
        ("tunnels: {a: {addr: 1, oauth: {provider: twitch}}}", "tunnels.a.oauth"),
    ] {
        assert_guarded("ngrok.yml", file, protection);
    }
    let served = "{hostname: a.example.com, service: 'http://localhost:1'}";
    for host in ["hostname: A.example.com,", "hostname: '*.example.com',", ""] {
        let file = format!("ingress: [{{{host} path: ^/admin, service: 'http_status:404'}}, {served}]");
        assert_guarded("config.yml", &file, "ingress[0]");
    }
    let blocked =
        "ingress: [{hostname: b.example.com, service: 'http_status:403'}, {service: 'http://localhost:1'}]";
    assert_guarded("config.yml", blocked, "ingress[0]");
    let access = format!("originRequest: {{access: {{required: true}}}}\ningress: [{served}]");
    assert_guarded("config.yml", &access, "originRequest.access");
}

#[test]
fn an_unusable_result_is_a_failure() {
    let many: String =
        (0..150).map(|n| format!("- {{endpoint_id: e{n}, addr: 1, timeout: soon}}\n")).collect();
    for (text, message) in [
        ("proxies: [{name: a, type: udp, localPort: 1}]", "no listeners"),
        ("proxies: [{name: a, type: http, localPort: 1, httpUser: me}]", "basic_auth: must be USER:PASSWORD"),
        ("admin: {bind_addr: 'ip6-localhost:1'}", "admin.bind_addr"),
        ("bindPort: 8000", "upstream.bind_addr: :8000 conflicts with proxy.bind_addr"),
        ("bindPort: 8003", "conflicts with upstream.bind_addr"),
        ("proxy: {trusted_proxies: [balancer]}", "proxy.trusted_proxies"),
        ("listeners: [{endpoint_id: a, addr: 1, basicauth: 'me:p'}]", "listeners[0].basicauth"),
        (&format!("listeners:\n{many}"), "more errors than the 100"),
    ] {
        let (outcome, checked) = migrate("old.yaml", text);
        assert!(outcome.code == Some(78) && outcome.stderr.contains(message), "{outcome:?}");
        assert!(checked == Some(78) || message == "no listeners", "{outcome:?}");
    }
}

#[test]
fn control_characters_in_a_file_are_escaped() {
    let name = r#""a\e[2J\nforged\u009b""#;
    for text in [format!("proxies: [{{name: {name}, localPort: 1, {name}: 1}}]"), format!("{name}: 1")] {
        let (Outcome { stdout, stderr, .. }, _) = migrate("old.yaml", &text);
        assert!(stderr.contains(r"a\u{1b}[2J\nforged\u{9b}"), "{stderr}");
        assert!(!(stdout + &stderr).contains(['\u{1b}', '\u{9b}']) && !stderr.contains("\nforged"));
    }
}

#[test]
fn a_cloudflared_wildcard_is_published_unless_it_bypasses_a_rule() {
    let rule = "hostname: '*.example.org', service: 'http://localhost:1'";
    let expected =
        "[{endpoint_id: wildcard-example-org, addr: 'http://localhost:1', hosts: ['*.example.org']}]";
    assert_listeners("config.yml", &format!("ingress: [{{{rule}}}]"), expected);
    for earlier in ["hostname: admin.example.org", "hostname: '*.a.example.org'", "path: ^/admin"] {
        let file = format!("ingress: [{{{earlier}, service: 'http_status:403'}}, {{{rule}}}]");
        assert_guarded("config.yml", &file, "ingress[0]");
    }
    let access = format!("ingress: [{{{rule}, originRequest: {{access: {{required: true}}}}}}]");
    assert_guarded("config.yml", &access, "ingress[0].originRequest.access");
}

#[test]
fn frp_loops_and_timeouts_are_converted() {
    let file = "loginFailExit = false\n{{- range $_, $v := parseNumberRangePair \"22-23\" \"6000,6005\" }}\n\
                [[proxies]]\nname = \"tcp-{{ $v.First }}\"\nlocalPort = {{ $v.First }}\nremotePort = {{ $v.Second }}\n\
                {{- end }}\n";
    let expected = "- {endpoint_id: tcp-22, addr: '127.0.0.1:22', protocol: tcp, remote_port: 6000}\n\
                    - {endpoint_id: tcp-23, addr: '127.0.0.1:23', protocol: tcp, remote_port: 6005}\n";
    let outcome = assert_listeners("frpc.toml", file, expected);
    assert_eq!(yaml(&outcome.stdout)["connect"]["timeout"], "365d");
    let (outcome, _) = migrate("frpc.toml", &format!("{file}{{{{ printf \"x\" }}}}\n"));
    assert!(outcome.code == Some(78) && outcome.stderr.contains("frpc.toml:8:"), "{outcome:?}");
    let (outcome, _) = migrate("frps.toml", "bindPort = 7000\nvhostHTTPTimeout = 300\n");
    assert_eq!(yaml(&outcome.stdout)["proxy"]["timeout"], "300s");
}

#[test]
fn a_file_of_no_known_tool_is_not_recognized() {
    for text in
        ["apiVersion: v1\nkind: ConfigMap\ndata: {config.yaml: 'tunnel: home'}", "version: '2'\nregion: eu"]
    {
        let (outcome, _) = migrate("old.yaml", text);
        assert!(outcome.code == Some(78) && outcome.stderr.contains("not recognized"), "{outcome:?}");
        assert_eq!(outcome.stdout, "");
    }
}
