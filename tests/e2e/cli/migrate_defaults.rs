//! `piko migrate`: what frp and cloudflared do without being told, and frp's plugins.

use piko_test_support::client::get;
use piko_test_support::program::{Program, cluster};
use serde_yaml::Value;

use crate::cli::config_input::{Outcome, WorkDir};
use crate::cli::migrate::{assert_listeners, migrate, yaml};
use crate::piko;

fn snippet(outcome: &Outcome) -> Value {
    yaml(outcome.stderr.split_once("configuration of every node:\n").unwrap().1)["proxy"].clone()
}

#[test]
fn frp_encrypts_by_default_and_reads_keys_in_any_case() {
    let proxies =
        "proxies: [{Name: 远程桌面, localIp: 192.0.2.5, LocalPort: 1}, {name: 文件共享, localPort: 2}]";
    let expected = "- {endpoint_id: xn--hyvx80by2pg2g, addr: '192.0.2.5:1', protocol: tcp}\n\
                    - {endpoint_id: xn--0lqxg76ev07a, addr: '127.0.0.1:2', protocol: tcp}";
    for (tls, url) in [("", "https://a:8001"), ("transport: {TLS: {enable: false}}", "http://a:8001")] {
        let outcome = assert_listeners("frpc.yaml", &format!("serveraddr: a\n{proxies}\n{tls}"), expected);
        assert_eq!(yaml(&outcome.stdout)["connect"]["url"], url);
    }
}

#[test]
fn frps_opens_only_the_ports_that_it_had() {
    for (line, addr) in [("", "127.0.0.1:8000"), ("vhostHTTPSPort = 443", ":443")] {
        let (outcome, checked) = migrate("frps.toml", &format!("bindPort = 7000\n{line}"));
        assert_eq!((outcome.code, checked), (Some(0), Some(0)), "{outcome:?}");
        let proxy = &yaml(&outcome.stdout)["proxy"];
        assert_eq!(
            (proxy["bind_addr"].as_str(), proxy["ports"]["bind_ip"] == "0.0.0.0"),
            (Some(addr), line.is_empty())
        );
    }
}

#[test]
fn frp_plugins_become_listeners() {
    let file = "[common]\n[docker]\nremote_port = 6000\nplugin = unix_domain_socket\nplugin_unix_path = /run/a.sock\n\
                [web]\ntype = https\ncustom_domains = a.example.org\nplugin = https2http\n\
                plugin_local_addr = 127.0.0.1:80\nplugin_crt_path = a.crt\nplugin_key_path = a.key\n";
    let expected = "- {endpoint_id: docker, addr: 'unix:/run/a.sock', protocol: tcp, remote_port: 6000}\n\
                    - {endpoint_id: a-example-org, addr: 'http://127.0.0.1:80', hosts: [a.example.org]}";
    let outcome = assert_listeners("frpc.ini", file, expected);
    assert_eq!(snippet(&outcome), yaml("certificates: [{cert: a.crt, key: a.key}]"));
}

#[test]
fn frp_proxy_plugins_are_a_loss_that_points_to_destinations() {
    for plugin in ["socks5", "http_proxy"] {
        let file = format!("proxies: [{{name: a, localPort: 1}}, {{name: b, plugin: {{type: {plugin}}}}}]");
        let (outcome, _) = migrate("frpc.yaml", &file);
        assert_eq!(yaml(&outcome.stdout)["listeners"].as_sequence().unwrap().len(), 1, "{outcome:?}");
        for word in ["proxies.b", plugin, "`destinations`", "customer-networks.md"] {
            assert!(outcome.stderr.contains(word), "{word}: {outcome:?}");
        }
    }
}

#[tokio::test]
async fn static_files_of_frp_are_served_with_their_login() {
    let dir = WorkDir::with(&[("a.txt", "first")]);
    let other = WorkDir::with(&[("a.txt", "second")]);
    let plugin = |dir: &WorkDir| format!("type: static_file, localPath: {:?}", dir.path());
    let open = plugin(&dir);
    let closed = plugin(&other);
    let file = format!(
        "proxies: [{{name: a, plugin: {{{open}}}}}, {{name: b, plugin: {{{closed}, httpUser: u, httpPassword: p}}}}]"
    );
    dir.write("agent.yaml", &migrate("frpc.yaml", &file).0.stdout);
    let nodes = cluster(piko(), 1, &[]).await;
    let config = dir.path().join("agent.yaml");
    let url = format!("--connect.url=http://{}", nodes[0].upstream);
    let _agent =
        Program::start(piko(), &["agent".into(), format!("--config.path={}", config.display()), url]);
    nodes[0].upstreams(2).await;
    nodes[0].routes("b", 401).await;
    for (endpoint, body) in [("a", "first"), ("b", "second")] {
        let headers = [("x-piko-endpoint", endpoint), ("authorization", "Basic dTpw")];
        assert_eq!(get(nodes[0].proxy, "/a.txt", &headers).await.unwrap().text(), body);
    }
}

#[test]
fn ngrok_header_rules_move_to_the_nodes_and_credentials_stay_out_of_the_report() {
    let file = "tunnels: {a: {addr: 1, request_header: {add: ['X-Env: prod', 'host: b', 'Authorization: hunter2']}}}";
    let outcome = assert_listeners("ngrok.yml", file, "[{endpoint_id: a, addr: '1', host_header: b}]");
    let expected = "endpoints: {a: {headers: {request: {add: {x-env: prod, authorization: '${WITHHELD}'}}}}}";
    assert_eq!(snippet(&outcome), yaml(expected));

    let rules = "[{actions: [{type: remove-headers, config: {headers: [Server]}}, \
                 {type: add-headers, config: {headers: {x-ip: '${conn.client_ip}'}}}]}]";
    let (outcome, _) = migrate(
        "ngrok.yml",
        &format!("tunnels: {{a: {{addr: 1, traffic_policy: {{on_http_response: {rules}}}}}}}"),
    );
    assert_eq!(snippet(&outcome), yaml("endpoints: {a: {headers: {response: {remove: [server]}}}}"));
    assert_eq!(yaml(&outcome.stdout)["remove_once_guarded"].as_sequence().unwrap().len(), 2, "{outcome:?}");
}

#[test]
fn cloudflared_applies_tls_settings_only_where_it_reads_them() {
    let site = "{hostname: a.example.org, service: 'https://b:1'}";
    let verified = "endpoint_id: a-example-org, addr: 'https://b:1', hosts: [a.example.org]";
    assert_listeners(
        "config.yml",
        &format!("no-tls-verify: true\ningress: [{site}]"),
        &format!("[{{{verified}}}]"),
    );
    let api = "{hostname: a.example.org, path: ^/api, service: 'http://b:2'}";
    assert_listeners(
        "config.yml",
        &format!("originRequest: {{noTLSVerify: true}}\ningress: [{api}, {site}]"),
        &format!(
            "[{{{verified}, tls: {{insecure_skip_verify: true}}, routes: [{{path: /api, addr: 'http://b:2'}}]}}]"
        ),
    );
}
