//! `piko migrate`: path rules, access rules and limits, as listener keys and as a snippet for the nodes.

use serde_yaml::Value;

use crate::cli::config_input::WorkDir;

fn yaml(text: &str) -> Value {
    serde_yaml::from_str(text).unwrap()
}

/// Asserts the listeners, the nodes' `proxy` section and the guards, and that both files are otherwise valid.
#[track_caller]
fn assert_migrates(file: &str, listeners: &str, proxy: &str, guards: &[&str]) {
    let dir = WorkDir::with(&[("old.yaml", file), ("accounts-google-com.secret", "secret")]);
    let outcome = dir.run("migrate old.yaml", &[]);
    assert_eq!(outcome.code, Some(if guards.is_empty() { 0 } else { 78 }), "{outcome:?}");
    assert!(!outcome.stderr.contains("hunter2"), "{outcome:?}");
    let mut agent = yaml(&outcome.stdout);
    let found = agent.as_mapping_mut().unwrap().remove("remove_once_guarded");
    assert_eq!(found, (!guards.is_empty()).then(|| Value::from(guards.to_vec())), "{outcome:?}");
    assert_eq!(agent["listeners"], yaml(listeners), "{outcome:?}");
    dir.write("agent.yaml", &serde_yaml::to_string(&agent).unwrap());
    let checked = dir.run("config check --kind agent agent.yaml", &[]);
    assert_eq!(checked.code, Some(0), "{checked:?}");

    let snippet = outcome.stderr.split_once("configuration of every node:\n").map(|(_, snippet)| snippet);
    assert_eq!(yaml(snippet.unwrap_or("{}"))["proxy"], yaml(proxy), "{outcome:?}");
    if snippet.is_some() {
        dir.run("migrate old.yaml --node-out node.yaml", &[]);
        let checked = dir.run("config check --kind server node.yaml", &[]);
        assert_eq!(checked.code, Some(0), "{checked:?}");
    }
}

#[test]
fn cloudflared_path_rules_become_routes() {
    let api = "{hostname: a.example.com, path: '^/api(/|$)', service: 'http://localhost:2'}";
    let rest = "{hostname: a.example.com, service: 'http://localhost:1'}";
    let routed = "[{endpoint_id: a-example-com, addr: 'http://localhost:1', hosts: [a.example.com], routes: [{path: /api, addr: 'http://localhost:2'}]}]";
    assert_migrates(&format!("ingress: [{api}, {rest}]"), routed, "null", &[]);

    let blocked = "{hostname: a.example.com, path: ^/admin, service: 'http_status:403'}";
    let node = "endpoints: {a-example-com: {routes: [{path: /admin, respond: {status: 403}}]}}";
    assert_migrates(&format!("ingress: [{blocked}, {api}, {rest}]"), routed, node, &["ingress[0]"]);

    let exact = "{hostname: a.example.com, path: '^/health$', service: 'http://localhost:3'}";
    assert_migrates(&format!("ingress: [{exact}, {api}, {rest}]"), routed, "null", &["ingress[0]"]);

    assert_migrates(
        &format!("ingress: [{api}, {{service: 'http_status:404'}}]"),
        "[{endpoint_id: a-example-com, addr: 'http://localhost:2', hosts: [a.example.com]}]",
        "endpoints: {a-example-com: {routes: [{path: /api}, {path: /, respond: {status: 404}}]}}",
        &["ingress[1]"],
    );
}

#[test]
fn frp_locations_become_routes_and_limits_move_to_the_nodes() {
    let web = "{name: web, type: http, subdomain: a, localPort: 1, transport: {bandwidthLimit: 1.5MB}}";
    let api = "{name: api, type: http, subdomain: a, localPort: 2, locations: [/api]}";
    let v2 = "{name: v2, type: http, subdomain: a, localPort: 3, locations: [/api/v2/]}";
    assert_migrates(
        &format!("proxies: [{web}, {api}, {v2}]"),
        "[{endpoint_id: a, addr: '127.0.0.1:1', \
           routes: [{path: /api/v2, addr: '127.0.0.1:3'}, {path: /api, addr: '127.0.0.1:2'}]}]",
        "endpoints: {a: {bandwidth: 1536KiB}}",
        &[],
    );
    // A route cannot have a login of its own.
    let admin = api.replace("[/api]", "[/admin], httpUser: me, httpPassword: hunter2");
    assert_migrates(
        &format!("proxies: [{web}, {admin}]"),
        "[{endpoint_id: a, addr: '127.0.0.1:1'}]",
        "endpoints: {a: {bandwidth: 1536KiB, routes: [{path: /admin, respond: {status: 404}}]}}",
        &["proxies.api.locations"],
    );
}

const GOOGLE: &str = "logins: {accounts-google-com: {issuer: 'https://accounts.google.com', client_id: id, \
                      client_secret_file: accounts-google-com.secret}}";

#[test]
fn ngrok_modules_become_listener_keys() {
    let listeners = "[{endpoint_id: a, addr: '1', basic_auth: ['me:hunter2', 'you:hunter2']}]";
    assert_migrates(
        "tunnels: {a: {addr: 1, basic_auth: ['me:hunter2', 'you:hunter2']}}",
        listeners,
        "null",
        &[],
    );
    assert_migrates(
        "tunnels: {a: {addr: 1, ip_restriction: {allow_cidrs: [10.0.0.0/8], deny_cidrs: [10.1.0.0/16]}, \
         oauth: {provider: google, client_id: id, client_secret: hunter2, \
                 allow_emails: [me@a.org], allow_domains: [b.org]}}}",
        "[{endpoint_id: a, addr: '1', allow_ips: [10.0.0.0/8], \
           logins: [{name: accounts-google-com, allow_emails: [me@a.org, '*@b.org']}]}]",
        &format!("{GOOGLE}\nendpoints: {{a: {{access: {{deny_ips: [10.1.0.0/16]}}}}}}"),
        &["tunnels.a.ip_restriction.deny_cidrs"],
    );
}

#[test]
fn ngrok_traffic_policies_also_protect_internal_endpoints() {
    let file = r#"
version: 3
endpoints:
- name: front
  url: https://app.ngrok.app
  upstream: {url: 1}
  traffic_policy:
    on_http_request:
    - actions:
      - {type: restrict-ips, config: {enforce: true, allow: [10.0.0.0/8]}}
      - {type: oauth, config: {provider: google, client_id: id}}
    - expressions: ["!actions.ngrok.oauth.identity.email.endsWith('@a.org')"]
      actions: [{type: deny}]
    - expressions: ["req.url.path.startsWith('/api')"]
      actions: [{type: forward-internal, config: {url: 'https://app.internal'}}]
    - expressions: ["req.method == 'POST'"]
      actions: [{type: restrict-ips, config: {allow: [10.2.0.0/16]}}]
- {name: back, url: 'https://app.internal', upstream: {url: 2}}
"#;
    let listeners = "
- {endpoint_id: app, addr: '1', allow_ips: [10.0.0.0/8], logins: [{name: accounts-google-com, allow_emails: ['*@a.org']}]}
- {endpoint_id: app-internal, addr: '2'}";
    let endpoints = "
endpoints:
  app:
    access: {allow_ips: [10.0.0.0/8], any_of: [{login: {name: accounts-google-com, claims: {email: ['*@a.org']}}}]}
    routes: [{path: /api, endpoint: app-internal}]
  app-internal: {internal: true}";
    let guards = [
        "endpoints.front.traffic_policy.on_http_request[3].actions[0]",
        "endpoints.front.traffic_policy.on_http_request[2].actions[0]",
        "endpoints.back",
    ];
    assert_migrates(file, listeners, &format!("{GOOGLE}{endpoints}"), &guards);
}
