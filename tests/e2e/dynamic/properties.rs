//! Properties of the compiled document, over seeded sequences of writes, deletions, invalid entries and restarts.

mod listeners;
mod tenants;

use piko_test_support::require;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::url::Origin;
use super::*;

const STEPS: usize = 80;
const CLOSED: &str = "~closed";
const TENANTS: [&str; 2] = ["acme", "zenith"];
const ENDPOINTS: [&str; 9] =
    ["shop", "db", "acme/shop", "acme/shop ", "acme/db", "acme/*", "zenith/shop", "zenith/db", "zenith/*"];
const HOSTS: [&str; 7] = [
    "a.org.test",
    "b.org.test",
    "*.org.test",
    "*.eu.org.test",
    "shop.acme.test",
    "db.example.com",
    "https://typo/",
];
const DOMAINS: [&str; 4] = ["org.test", "eu.org.test", "acme.test", "not a domain"];
const PROBES: [&str; 11] = [
    "a.org.test",
    "b.org.test",
    "shop.org.test",
    "shop.eu.org.test",
    "shop.example.com",
    "db.example.com",
    "shop.acme.test",
    "db.acme.test",
    "new.acme.test",
    "shop.zenith.test",
    "db.zenith.test",
];

#[derive(Debug, PartialEq)]
struct Decision {
    /// Empty if the host selects none.
    endpoint: String,
    code: String,
}

impl Decision {
    /// The probed endpoints have no agents.
    fn is_allowed(&self) -> bool {
        self.code == "endpoint_unknown"
    }
}

#[derive(Debug)]
struct Write {
    section: &'static str,
    name: &'static str,
    /// `None` deletes it.
    entry: Option<Value>,
}

fn tenant_of(endpoint: &str) -> &str {
    endpoint.split_once('/').map_or("", |(tenant, _)| tenant)
}

impl Write {
    fn random(rng: &mut StdRng) -> Write {
        let (section, name, mut entry);
        if rng.random_bool(0.2) {
            section = "tenants";
            name = *TENANTS.choose(rng).unwrap();
            let own = format!("{name}.test");
            let other = DOMAINS.choose(rng);
            entry =
                json!({ "domains": if rng.random_bool(0.5) { json!([own]) } else { json!([own, other]) } });
        } else {
            section = "endpoints";
            name = *ENDPOINTS.choose(rng).unwrap();
            entry = json!({});
            let target = ["shop", "db", "zenith/db"].choose(rng);
            for (key, share, value) in [
                (
                    "hosts",
                    if name.ends_with('*') { 0.05 } else { 0.5 },
                    json!([HOSTS.choose(rng), HOSTS.choose(rng)]),
                ),
                ("access", 0.4, json!({ "allow_ips": ["10.8.0.0/16"] })),
                ("routes", 0.15, json!([{ "path": "/", "endpoint": target }])),
                ("in_flight", 0.3, json!(rng.random_range(1..9))),
            ] {
                if rng.random_bool(share) {
                    entry[key] = value;
                }
            }
        }
        if rng.random_bool(0.08) {
            entry["typo"] = 1.into();
        }
        Write {
            section,
            name,
            entry: rng.random_bool(if name.ends_with(' ') { 0.3 } else { 0.75 }).then_some(entry),
        }
    }

    fn tenant(&self) -> &str {
        if self.section == "tenants" { self.name } else { tenant_of(self.name) }
    }
}

/// Whether an entry has a host, wildcard or domain for `host`.
fn claims(entry: Option<&Value>, host: &str) -> bool {
    let lists = entry.into_iter().flat_map(|entry| [&entry["hosts"], &entry["domains"]]);
    lists
        .filter_map(Value::as_array)
        .flatten()
        .any(|name| host.ends_with(name.as_str().unwrap().trim_start_matches('*')))
}

async fn decisions(node: &Node) -> Vec<Decision> {
    let mut all = Vec::new();
    for host in PROBES {
        let explained = call(node, &format!("GET /status/explain?host={host}&client_ip=192.0.2.1"), "").await;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        all.push(Decision {
            endpoint: text(&explained["endpoint"]),
            code: text(&explained["error"]["code"]),
        });
    }
    all
}

/// Uses up both limits of the entries that no write touches. The connection holds the permit.
async fn exhaust_limits(node: &Node) -> TcpStream {
    reaches(node, "single", "200").await;
    reaches(node, "hourly", "rate_limited").await;
    let in_flight = async |count: u64| {
        eventually("the permit is counted", || async {
            (call(node, "GET /status/explain?endpoint=single", "").await["limits"][0]["at_work"] == count)
                .then_some(())
        })
        .await;
    };
    in_flight(0).await;
    let mut held = TcpStream::connect(node.proxy).await.unwrap();
    held.write_all(b"GET /hold HTTP/1.1\r\nhost: single.example.com\r\n\r\n").await.unwrap();
    in_flight(1).await;
    held
}

/// Serves the document, and returns the endpoints and patterns whose guards the node reports as weakened.
async fn publish(origin: &Origin, node: &Node, document: &Value) -> Vec<String> {
    let start = node.program.log().len();
    origin.write("piko.yaml", &document.to_string());
    let log = eventually("the document is applied", || async {
        Some(node.program.log().split_off(start)).filter(|log| log.contains("dynamic: document applied"))
    })
    .await;
    let lines = log.lines().filter(|line| line.contains("weakened a guard"));
    lines
        .filter_map(|line| Some(serde_json::from_str::<Value>(line).ok()?["endpoint"].as_str()?.to_owned()))
        .collect()
}

async fn check_sequence(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut document = json!({ "proxy": {
        "tenants": { "acme": { "domains": ["acme.test"] }, "zenith": { "domains": ["zenith.test"] } },
        "endpoints": {
            "single": { "in_flight": 1, "timeout": "1h" },
            "hourly": { "rate_limit": { "requests": 1, "per": "1h", "by": "endpoint" } },
        },
    } });
    let mut origin = Origin::new(&document.to_string());
    origin.start().await;
    let mut config = origin.config();
    config["proxy"] = json!({ "domains": ["example.com"], "limits": { "queue": 0 } });
    config["dynamic"]["required"] = if seed & 1 == 0 { json!(["*"]) } else { json!([]) };
    let mut cluster = Cluster::start(1, config.clone()).await;
    let _agent = cluster.agent(&["single", "hourly"], &[]);
    let node = &mut cluster.nodes[0];
    let mut held = vec![exhaust_limits(node).await];
    let mut before = decisions(node).await;
    let mut opened = 0;
    for step in 1..=STEPS {
        let write = Write::random(&mut rng);
        let entries = document["proxy"][write.section].as_object_mut().unwrap();
        let former = match write.entry.clone() {
            Some(entry) => entries.insert(write.name.into(), entry),
            None => entries.remove(write.name),
        };
        let reported =
            if former == write.entry { Vec::new() } else { publish(&origin, node, &document).await };
        let context =
            format!("seed {seed}, step {step}: {write:?}, was {former:?}, reported {reported:?}, {document}");
        let after = decisions(node).await;
        for ((host, old), new) in PROBES.iter().zip(&before).zip(&after).filter(|((_, old), new)| old != new)
        {
            let context = format!("{host}: {old:?} -> {new:?}; {context}");
            for (one, other, entry) in [(old, new, &write.entry), (new, old, &former)] {
                if !one.endpoint.is_empty() && ![write.tenant(), CLOSED].contains(&tenant_of(&one.endpoint)) {
                    let is_contested = tenant_of(&other.endpoint) == CLOSED && claims(entry.as_ref(), host);
                    assert!(
                        is_contested && other.code == "policy_unavailable",
                        "another tenant is affected: {context}"
                    );
                }
            }
            if !old.endpoint.is_empty() && !old.is_allowed() && new.is_allowed() {
                let names = |name: &str| {
                    let matches = |endpoint: &str| {
                        name.strip_suffix('*').map_or(name == endpoint, |prefix| endpoint.starts_with(prefix))
                    };
                    matches(&old.endpoint) || matches(&new.endpoint)
                };
                // A write may supply what its own endpoints lacked. That is a change, but weakens no guard.
                let own = if write.section == "tenants" {
                    format!("{}/*", write.name)
                } else {
                    write.name.to_owned()
                };
                let is_supplied = old.code != "access_denied" && write.entry.is_some() && names(&own);
                assert!(is_supplied || reported.iter().any(|name| names(name)), "opened silently: {context}");
                opened += 1;
            }
        }
        assert_eq!(outcome(node, "single").await, "endpoint_overloaded", "{context}");
        assert_eq!(outcome(node, "hourly").await, "rate_limited", "{context}");
        if step == STEPS || rng.random_bool(0.1) {
            let fresh = Cluster::start(1, config.clone()).await;
            assert_eq!(decisions(&fresh.nodes[0]).await, after, "a new node differs: {context}");
            assert_eq!(status(&fresh.nodes[0]).await["errors"], status(node).await["errors"], "{context}");
        }
        if rng.random_bool(0.02) {
            node.program.kill();
            node.restart();
            node.ready().await;
            held.push(exhaust_limits(node).await);
            assert_eq!(decisions(node).await, after, "a restart changes a decision: {context}");
        }
        before = after;
    }
    assert!(opened > 0, "seed {seed} never opened an endpoint");
}

/// `SEED=N` runs another sequence.
#[tokio::test]
async fn decisions_depend_only_on_the_document_and_writes_stay_in_their_tenant() {
    require!("nginx");
    let chosen = std::env::var("SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    for seed in chosen.map_or(0..=1, |seed| seed..=seed) {
        check_sequence(seed).await;
    }
}
