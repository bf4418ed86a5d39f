//! One decision for a request: through one node or two, in `piko explain` and in `piko config test`.

use piko_test_support::client::{get, send};
use piko_test_support::go_agent::upgrade;
use piko_test_support::program::run;
use serde_json::{Value, json};

use crate::piko;
use crate::policies::cluster::{PolicyCluster, outcome, received};
use crate::tokens::{KEY, bearer};
use crate::tunnels::go_tunnels::{dial, listen};

const TENANT_KEY: &str = "fedcba9876543210fedcba9876543210";
const ENDPOINTS: [&str; 7] = ["app", "Admin", "Payroll", "shop", "api", "staff", "open"];

fn config() -> Value {
    let office = json!({ "any_of": [{ "ips": ["10.8.0.0/16"] }] });
    json!({ "proxy": {
        "domains": ["example.com"],
        "auth": { "hmac_secret_key": KEY },
        "tenants": { "acme": { "domains": ["acme.test"], "auth": { "hmac_secret_key": TENANT_KEY } } },
        "endpoints": {
            "Admin": { "access": { "deny_ips": ["::ffff:192.0.2.0/120"], "any_of": office["any_of"] } },
            "payroll": { "access": { "allow_ips": ["10.8.0.0/16"] } },
            "*/*": { "access": office },
            "shop": { "hosts": ["shop.example.org", "*.shop.example.org"], "access": office, "routes": [
                { "path": "= /", "redirect": "/home" },
                { "path": "/api", "endpoint": "api", "strip_prefix": true },
                { "path": "/hooks", "methods": ["POST"], "public": true },
            ] },
            "api": { "internal": true, "cors": { "origins": ["*"] } },
            "staff": { "access": { "any_of": [{ "token": { "claims": { "email": ["*@example.com"] } } }] } },
            "open": { "routes": [{ "path": "/", "public": true }] },
        },
    } })
}

/// The request, the client's address, a header, the claims of a token, and the endpoint or error.
fn table() -> Vec<(&'static str, &'static str, &'static str, Value, &'static str)> {
    const OFFICE: &str = "10.8.0.1";
    const OUTSIDE: &str = "192.0.2.1";
    let token = |name: &str| json!({ "piko": { "endpoints": [name] } });
    let email = |is_verified: bool| json!({ "email": "a@example.com", "email_verified": is_verified });
    let none = || Value::Null;
    vec![
        ("GET app.example.com/", OFFICE, "", none(), "401 missing_authorization"),
        ("GET app.example.com/", OFFICE, "", token("app"), "app"),
        ("GET APP.Example.com.:80/", OFFICE, "", token("app"), "app"),
        ("GET app.example.com/", OFFICE, "", token("shop"), "403 endpoint_not_permitted"),
        ("GET open.example.com/", OFFICE, "x-piko-endpoint: app", none(), "401 missing_authorization"),
        ("GET open.example.com/", OFFICE, "", none(), "open"),
        ("GET open.example.com/", OFFICE, "x-piko-tenant-id: acme", none(), "401 missing_authorization"),
        ("GET open.example.com/", OFFICE, "x-piko-tenant-id: other", token("open"), "401 unknown_tenant"),
        ("GET admin.example.com/", OFFICE, "", none(), "Admin"),
        ("GET admin.example.com/", OUTSIDE, "", token("Admin"), "403 access_denied"),
        ("GET payroll.example.com/", OUTSIDE, "", token("Payroll"), "403 access_denied"),
        ("GET app.example.com/", OFFICE, "x-piko-endpoint: Payroll", token("Payroll"), "Payroll"),
        ("GET app.acme.test/", OFFICE, "", none(), "401 missing_authorization"),
        ("GET shop.example.org/a", OFFICE, "", none(), "shop"),
        ("GET a.b.SHOP.example.org/a", OUTSIDE, "", none(), "403 access_denied"),
        ("GET shop.example.org/a", OUTSIDE, "x-piko-endpoint: open", none(), "open"),
        ("GET shop.example.org/", OFFICE, "", none(), "308"),
        ("GET shop.example.org/api/a", OFFICE, "", none(), "api"),
        ("GET shop.example.org/API/a", OFFICE, "", none(), "400 ambiguous_path"),
        ("POST shop.example.org/hooks", OUTSIDE, "", none(), "shop"),
        ("POST shop.example.org/HOOKS", OUTSIDE, "", none(), "403 access_denied"),
        ("GET api.example.com/", OFFICE, "", token("api"), "502 endpoint_unknown"),
        ("GET staff.example.com/", OFFICE, "", email(true), "staff"),
        ("GET staff.example.com/", OFFICE, "", email(false), "403 access_denied"),
    ]
}

#[tokio::test]
async fn the_nodes_explain_and_config_test_agree() {
    let cluster = PolicyCluster::start(2, &ENDPOINTS, config()).await;
    cluster.nodes[1].routes("open", 200).await;
    let server = format!("--server.url=http://{}", cluster.nodes[0].admin);
    let mut cases = Vec::new();
    for (request, client, header, claims, expected) in table() {
        let (method, url) = request.split_once(' ').unwrap();
        let (host, path) = url.split_at(url.find('/').unwrap());
        let header = header.split_once(": ");
        let token = claims.is_object().then(|| bearer(claims.clone()));
        let mut headers = vec![("host", host), ("x-forwarded-for", client)];
        headers.extend(header.into_iter().chain(token.as_deref().map(|token| ("authorization", token))));
        for node in &cluster.nodes {
            let response = send(node.proxy, method, path, &headers, Default::default()).await.unwrap();
            let seen = match outcome(&response) {
                (200, _) => received(&response)["name"].as_str().unwrap().to_owned(),
                (status, code) => format!("{status} {code}"),
            };
            assert_eq!(seen.trim_end(), expected, "the node: {request} {header:?} {claims}");
        }

        let url = format!("http://{url}");
        let mut args = ["explain", &server, "--json", &url, "-X", method, "--client-ip", client]
            .map(String::from)
            .to_vec();
        args.extend(header.map(|(name, value)| format!("--header={name}: {value}")));
        args.extend(token.iter().flat_map(|_| ["--via=token".into(), format!("--claims={claims}")]));
        let output = run(piko(), &args.iter().map(String::as_str).collect::<Vec<_>>());
        let explained: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        let seen = match (&explained["error"], &explained["policy"]["status"]) {
            (Value::Null, Value::Null) => explained["endpoint"].as_str().unwrap().to_owned(),
            (Value::Null, status) => status.to_string(),
            (error, _) => format!("{} {}", error["status"], error["code"].as_str().unwrap()),
        };
        assert_eq!(seen, expected, "explain: {request} {header:?} {claims}");
        assert_eq!(output.status.success(), ENDPOINTS.contains(&expected), "explain: {request}");

        let expect = match expected.split_once(' ') {
            _ if ENDPOINTS.contains(&expected) => json!({ "endpoint": expected }),
            Some((status, code)) => json!({ "status": status.parse::<u16>().unwrap(), "code": code }),
            None => json!({ "status": expected.parse::<u16>().unwrap() }),
        };
        let mut case = json!({ "request": format!("{method} {url}"), "client_ip": client, "expect": expect });
        if let Some((name, value)) = header {
            case["headers"] = json!({ name: value });
        }
        if token.is_some() {
            case["via"] = json!("token");
            case["claims"] = claims.clone();
        }
        cases.push(case);
    }
    let file = cluster.file().with_file_name("cases.yaml");
    std::fs::write(&file, json!({ "config": "piko.yaml", "cases": cases }).to_string()).unwrap();
    let output = run(piko(), &["config", "test", file.to_str().unwrap()]);
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[tokio::test]
async fn a_listener_sees_the_request_as_the_client_sent_it_on_every_node() {
    let edit = json!({ "headers": { "request": { "set": { "x-forwarded-for": "10.8.0.1" } } } });
    let cluster =
        PolicyCluster::start(2, &["app"], json!({ "proxy": { "endpoints": { "lan": edit } } })).await;
    let _agent =
        cluster.listen(&format!("http lan {} --allow-ip 10.8.0.0/16", cluster.service("app").addr)).await;
    cluster.nodes[1].routes("app", 200).await;
    for node in &cluster.nodes {
        let request = async |client, accept| {
            let headers = [("x-piko-endpoint", "lan"), ("x-forwarded-for", client), ("accept", accept)];
            let forged = ("x-piko-forward", "for=10.8.0.1;proto=https");
            get(node.proxy, "/", &[&headers[..], &[forged]].concat()).await.unwrap()
        };
        assert!(received(&request("10.8.0.2", "*/*").await)["headers"]["x-piko-forward"].is_null());
        for client in ["192.0.2.1", "10.8.0.2, unknown"] {
            let denied = request(client, "text/html").await;
            assert_eq!(outcome(&denied), (403, "access_denied"), "{client}");
            assert_eq!(denied.header("content-type"), "text/html; charset=utf-8");
        }
    }
}

#[tokio::test]
async fn a_request_of_the_node_passes_no_listener_policy_on_any_node() {
    let access = json!({ "access": { "any_of": [{ "forward_auth": { "endpoint": "auth" } }] } });
    let cluster =
        PolicyCluster::start(2, &["app", "open"], json!({ "proxy": { "endpoints": { "app": access } } }))
            .await;
    let _agent =
        cluster.listen(&format!("http auth {} --allow-ip 127.0.0.0/8", cluster.service("open").addr)).await;
    for node in &cluster.nodes {
        node.routes("auth", 200).await;
        let response = get(node.proxy, "/", &[("x-piko-endpoint", "app")]).await.unwrap();
        assert_eq!(outcome(&response), (503, "auth_service_unavailable"));
    }
}

#[tokio::test]
async fn a_client_whose_address_is_unknown_does_not_get_that_of_its_proxy() {
    let access = json!({ "access": { "allow_ips": ["127.0.0.0/8"] } });
    let cluster =
        PolicyCluster::start(1, &["app"], json!({ "proxy": { "endpoints": { "app": access } } })).await;
    for (chain, status) in
        [("", 200), ("unknown, 127.0.0.9", 403), ("unknown", 403), ("_hidden", 403), ("127.0.0.9, ", 200)]
    {
        assert_eq!(cluster.get("app", "/", &[("x-forwarded-for", chain)]).await.status, status, "{chain:?}");
    }
}

#[tokio::test]
async fn a_plugin_does_not_send_tcp_past_http_guards_to_a_go_agent() {
    let probe = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plugins/probe.wasm");
    let cluster = PolicyCluster::start(
        2,
        &["app"],
        json!({
            "plugins": [{ "name": "probe", "path": probe, "timeout": "5s", "endpoints": ["front"] }],
            "proxy": { "endpoints": { "chosen": { "protocol": "any" } } },
        }),
    )
    .await;
    let node = &cluster.nodes[0];
    let service = cluster.service("app").addr;
    let _agents = (listen(node, "back", service).await, listen(node, "chosen", service).await);
    for node in &cluster.nodes {
        node.routes("back", 200).await;
        node.routes("chosen", 200).await;
        let dial = async |to: &str| {
            let headers = format!("upgrade: piko-tcp\r\nx-on-connect: set-endpoint {to}\r\n");
            upgrade(node.proxy, "/_piko/v1/tcp/front", &headers).await
        };
        assert_eq!(dial("back").await.unwrap_err(), "400: endpoint serves HTTP, not TCP connections");
        dial("chosen").await.unwrap();
    }
}

#[tokio::test]
async fn tcp_reaches_the_target_of_a_plugin_only_where_direct_http_does() {
    let probe = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plugins/probe.wasm");
    let cluster = PolicyCluster::start(
        1,
        &["app"],
        json!({
            "plugins": [{ "name": "probe", "path": probe, "timeout": "5s", "endpoints": ["front", "watched"] }],
            "proxy": { "endpoints": { "hidden": { "internal": true } } },
        }),
    )
    .await;
    let node = &cluster.nodes[0];
    let service = cluster.service("app").addr;
    for (name, is_open) in [("open", true), ("hidden", false), ("watched", false)] {
        let _agent = listen(node, name, service).await;
        let reroute = format!("set-endpoint {name}");
        assert_eq!(cluster.get("front", "/", &[("x-on-request", &reroute)]).await.status, 200, "{name}");
        // The plugin would respond with 203.
        let direct = cluster.get(name, "/", &[("x-on-request", "respond")]).await;
        assert_eq!((direct.status == 200, dial(node, name).await.is_ok()), (is_open, is_open), "{name}");
    }
}
