//! A property of discovery: breaking one object opens nothing, and closes nothing of another.

use piko_agent::config::{AgentConfig, ListenerConfig, Protocol};
use piko_agent::discovery::{Closed, Discovered, Listing, Syntax, dry_run};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

const HOSTS: [&str; 8] =
    ["a.test", "A.test.", "b.test", "*.test", "x.a.test", "*.a.test", "y.x.a.test", "c.file"];
const FAULTS: [(&str, &str); 6] = [
    ("alow_ips", "10.0.0.1"),
    ("allow_ips", "ten"),
    ("logins", ""),
    ("timeout", "soon"),
    ("basic_auth", "ada"),
    ("priority", "-1"),
];

type Keys = Vec<(&'static str, String)>;

fn random_keys(rng: &mut StdRng) -> Keys {
    let mut keys = vec![("endpoint", format!("e{}", rng.random_range(0..12)))];
    if rng.random_bool(0.25) {
        keys.extend([("protocol", "tcp".into()), ("remote_port", rng.random_range(1..4).to_string())]);
    } else {
        let count = rng.random_range(1..3);
        keys.push(("hosts", HOSTS.sample(rng, count).copied().collect::<Vec<_>>().join(",")));
    }
    keys
}

/// The first three are containers, and the rest Kubernetes objects.
fn listings(objects: &[Keys]) -> [Listing; 2] {
    let mut listings = [Listing::default(), Listing::default()];
    for (i, keys) in objects.iter().enumerate() {
        let (syntax, prefix) = [(Syntax::DOCKER, "piko."), (Syntax::KUBERNETES, "piko/")][i / 3];
        let labels: std::collections::BTreeMap<_, _> =
            keys.iter().map(|(key, value)| (format!("{prefix}{key}"), value.clone())).collect();
        let config = syntax.parse(&labels).and_then(|labels| labels.listener(&keys[0].1, "127.0.0.1:1"));
        listings[i / 3].listeners.push(match config {
            Ok(config) => Discovered::new(i.to_string(), config),
            Err(reason) => {
                Discovered::closed(i.to_string(), syntax.names(&labels), Closed::Unavailable(reason))
            }
        });
    }
    listings
}

#[test]
fn broken_object_closes_itself_and_nothing_else() {
    let file =
        ListenerConfig { hosts: vec!["*.file".into()], ..ListenerConfig::new("e0", "1", Protocol::Http) };
    let config = AgentConfig { listeners: vec![file], ..AgentConfig::default() };
    let mut compared = 0;
    for seed in 0..500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut objects: Vec<_> = (0..6).map(|_| random_keys(&mut rng)).collect();
        let (mut expected, _) = dry_run(&config, &listings(&objects));
        for _ in 0..3 {
            let broken = rng.random_range(0..6_usize);
            let (key, value) = *FAULTS.choose(&mut rng).unwrap();
            objects[broken].push((key, value.into()));
            expected.retain(|(origin, _)| *origin != broken.to_string());
            let (served, problems) = dry_run(&config, &listings(&objects));
            // A listener includes the hosts that its wildcards must not serve.
            assert_eq!(served, expected, "seed {seed}: {objects:?}");
            assert_eq!(served.len() + problems.len(), objects.len(), "seed {seed}: {problems:?}");
            compared += served.len();
        }
    }
    assert!(compared > 1_000, "{compared}");
}
