//! Properties of admission, for random policies, plugins, protocols and spellings.

use piko_gateway::{SimulatedRequest, Simulator};
use piko_test_support::client::{get_h2, send};
use piko_test_support::go_agent::upgrade;
use piko_test_support::program::Node;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::policies::cluster::{PolicyCluster, outcome, received};

const ROUNDS: usize = 12;
const REQUESTS: usize = 40;
const HTTP_ENDPOINTS: [&str; 3] = ["shop", "api", "Payroll"];
/// What the listener `lan` allows. `piko config test` knows nothing of that, nor of plugins.
const LAN: &str = "10.8.0.0/16";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Protocol {
    Http1,
    Http2,
    Tcp,
}

#[derive(Debug)]
struct Request {
    protocol: Protocol,
    method: &'static str,
    name: &'static str,
    by_header: bool,
    path: &'static str,
    client: &'static str,
}

fn pick<T: Clone>(rng: &mut StdRng, items: &[T]) -> T {
    items.choose(rng).unwrap().clone()
}

fn random_request(rng: &mut StdRng) -> Request {
    let protocol = pick(rng, &[Protocol::Http1, Protocol::Http1, Protocol::Http2, Protocol::Tcp]);
    // A header or a TCP path is case-sensitive, and `piko config test` does not know which names have a listener.
    let (name, by_header) = match protocol {
        Protocol::Tcp => ("db", false),
        _ if rng.random_bool(0.3) => (pick(rng, &["shop", "api", "Payroll", "lan"]), true),
        _ => (pick(rng, &["shop", "SHOP", "api", "Api", "payroll", "Payroll", "lan"]), false),
    };
    let method = if protocol == Protocol::Http1 { pick(rng, &["GET", "POST", "post"]) } else { "GET" };
    let path = pick(
        rng,
        &["/", "/admin", "/admin/", "/Admin/a", "/admin;a", "/open", "/OPEN", "/open/admin", "/%61dmin"],
    );
    Request {
        protocol,
        method,
        name,
        by_header,
        path,
        client: pick(rng, &["10.8.0.1", "192.0.2.1", "::ffff:192.0.2.1"]),
    }
}

/// A setting that only restricts, on a node without `proxy.auth`.
fn random_guard(rng: &mut StdRng) -> Value {
    let guards = [
        json!({ "access": { "allow_ips": [LAN] } }),
        json!({ "access": { "deny_ips": ["::ffff:192.0.2.0/120"] } }),
        json!({ "access": { "any_of": [{ "ips": [LAN] }] } }),
        json!({ "internal": true }),
        json!({ "routes": [{ "path": "/admin", "respond": { "status": 404 } }] }),
        json!({ "routes": [{ "path": "= /admin", "methods": ["POST"], "respond": { "status": 404 } }] }),
    ];
    pick(rng, &guards)
}

fn random_config(rng: &mut StdRng) -> Value {
    let mut endpoints = json!({ "Payroll": {} });
    for _ in 0..rng.random_range(1..=3) {
        endpoints[pick(rng, &["shop", "api", "payroll", "Payroll", "db", "DB", "*i"])] = random_guard(rng);
    }
    let routes = [
        json!({ "path": "/admin", "endpoint": pick(rng, &["api", "Payroll", "lan"]), "strip_prefix": rng.random_bool(0.5) }),
        json!({ "path": "/open", "public": true, "strip_prefix": rng.random_bool(0.5) }),
    ];
    endpoints["shop"]["routes"] = json!(routes);
    endpoints["lan"] = json!({ "headers": { "request": { "set": { "x-forwarded-for": "10.8.0.1" } } } });
    let router = json!({ "routes": [{ "path": "/open", "endpoint": pick(rng, &["api", "lan"]), "strip_prefix": true }] });
    let router = json!({ "name": "router", "path": "builtin:path-router", "timeout": "5s", "endpoints": ["shop"], "config": router });
    let plugins: Vec<_> = rng.random_bool(0.3).then_some(router).into_iter().collect();
    json!({ "proxy": { "endpoints": endpoints }, "plugins": plugins })
}

fn with_another_guard(rng: &mut StdRng, mut config: Value) -> Value {
    if rng.random_bool(0.25) {
        let keys = json!({ "keys": [{ "key": "change-me", "tenant": "acme" }] });
        let endpoints = [pick(rng, &["api", "payroll", "SHOP"])];
        let guard = json!({ "name": "keys", "path": "builtin:api-key", "timeout": "5s", "endpoints": endpoints, "config": keys });
        config["plugins"].as_array_mut().unwrap().push(guard);
    } else {
        config["proxy"]["endpoints"][pick(rng, &["*", "sho?", "A*", "pay*", "d?"])] = random_guard(rng);
    }
    config
}

/// The endpoint and path that serve the request, or the status.
async fn decide(node: &Node, request: &Request) -> Result<String, u16> {
    let Request { protocol, method, name, by_header, path, client } = *request;
    let host = format!("{}.example.com", if by_header { "other" } else { name });
    let mut headers = vec![("x-forwarded-for", client)];
    headers.extend(by_header.then_some(("x-piko-endpoint", name)));
    let response = match protocol {
        Protocol::Http1 => {
            headers.push(("host", &host));
            send(node.proxy, method, path, &headers, Default::default()).await.unwrap()
        }
        Protocol::Http2 => get_h2(node.proxy, &format!("http://{host}{path}"), &headers).await.unwrap(),
        Protocol::Tcp => {
            let headers = format!("upgrade: piko-tcp\r\nx-forwarded-for: {client}\r\n");
            let dialed = upgrade(node.proxy, &format!("/_piko/v1/tcp/{name}"), &headers).await;
            return dialed.map(|_| name.to_owned()).map_err(|refusal| refusal[..3].parse().unwrap());
        }
    };
    match outcome(&response) {
        (200, _) => {
            Ok(["name", "path"].map(|key| received(&response)[key].as_str().unwrap().to_owned()).join(" "))
        }
        (status, _) => Err(status),
    }
}

fn simulate(simulator: &Simulator, request: &Request) -> Result<String, u16> {
    let mut simulated = SimulatedRequest::default();
    simulated.tcp = request.protocol == Protocol::Tcp;
    simulated.client_ip = request.client.parse().ok();
    let is_named = request.by_header || simulated.tcp;
    simulated.host = Some(format!("{}.example.com", if is_named { "other" } else { request.name }));
    simulated.method = Some(request.method.into());
    simulated.path = Some(request.path.into());
    let verdict = simulator.check(is_named.then_some(request.name), &simulated).unwrap();
    match (verdict.status, verdict.endpoint) {
        (Some(status), _) => Err(status),
        (None, Some(endpoint)) if endpoint == "lan" && request.client != "10.8.0.1" => Err(403),
        (None, Some(endpoint)) if simulated.tcp => Ok(endpoint),
        // The listener `lan` leads to the service of `shop`.
        (None, endpoint) => {
            Ok(format!("{} {}", endpoint.unwrap().replace("lan", "shop"), verdict.path.unwrap()))
        }
    }
}

async fn decide_everywhere(
    cluster: &PolicyCluster,
    config: &Value,
    requests: &[Request],
) -> Vec<Result<String, u16>> {
    cluster.reload(config).await;
    let simulator = Simulator::new(&serde_json::from_value(config["proxy"].clone()).unwrap()).unwrap();
    let mut decisions = Vec::new();
    for request in requests {
        let decision = decide(&cluster.nodes[0], request).await;
        assert_eq!(
            decide(&cluster.nodes[1], request).await,
            decision,
            "through two nodes: {request:?} {config}"
        );
        let simulated = simulate(&simulator, request);
        if config["plugins"] == json!([]) {
            // An entry in another spelling stands for a listener of that spelling.
            let fold = |decision: &Result<String, u16>| decision.clone().map(|served| served.to_lowercase());
            assert_eq!(fold(&simulated), fold(&decision), "in config test: {request:?} {config}");
        }
        decisions.push(decision);
    }
    decisions
}

#[tokio::test]
async fn the_decision_is_the_same_everywhere_and_a_guard_never_allows_more() {
    let mut rng = StdRng::seed_from_u64(1);
    let cluster = PolicyCluster::start(2, &HTTP_ENDPOINTS, json!({})).await;
    let service = cluster.service("shop").addr;
    let _tcp = cluster.listen(&format!("tcp db {service}")).await;
    let _lan = cluster.listen(&format!("http lan {service} --allow-ip {LAN}")).await;
    cluster.nodes[1].routes("shop", 200).await;
    let mut served = 0;
    let mut closed = 0;
    for _ in 0..ROUNDS {
        let requests: Vec<_> = (0..REQUESTS).map(|_| random_request(&mut rng)).collect();
        let config = random_config(&mut rng);
        let guarded = with_another_guard(&mut rng, config.clone());
        let before = decide_everywhere(&cluster, &config, &requests).await;
        let after = decide_everywhere(&cluster, &guarded, &requests).await;
        for ((request, before), after) in requests.iter().zip(before).zip(after) {
            assert!(
                after.is_err() || after == before,
                "{request:?} got {before:?}, and {after:?} with {guarded}"
            );
            served += usize::from(after.is_ok());
            closed += usize::from(before.is_ok() && after.is_err());
        }
    }
    assert!(served >= 50 && closed >= 10, "{served} requests were served, and guards closed {closed}");
}
