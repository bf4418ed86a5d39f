//! The rules of admission (docs/internals/request.md), checked on generated requests through real nodes.
//!
//! Each seed is a configuration and some requests. They are compared with a [`model`] of the manual, and with variants
//! of themselves in [`pairs`], [`grants`] and [`uploads`]. `ADMISSION_SEEDS=FIRST..END` runs other seeds.

mod client;
mod cluster;
mod compare;
mod config;
mod fields;
mod findings;
mod grants;
mod model;
mod motifs;
mod pairs;
mod predicted;
mod request;
mod rule;
mod script;
mod trial;
mod uploads;
mod witness;

use std::cell::RefCell;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use cluster::Cluster;
use config::Config;
use findings::Findings;
use request::Request;
use rule::{Rule, TARGETS};
use trial::Trial;

const DEFAULT_SEEDS: Range<u64> = 0..1000;
/// Whether each cluster has `proxy.auth`. The clusters take the seeds in turn, and run at the same time.
const CLUSTERS: [bool; 3] = [true, true, false];
/// The number of requests that a seed considers in its search for one that exercises a rule.
const MAX_CANDIDATES: usize = 400;
const SHARE_OF_UPLOADS: f64 = 0.1;
/// The default seeds exercise each rule at least this often.
const MIN_EXERCISES: usize = 5;
const ALTERNATIVE: &str = "served without a key";
const OUTCOMES: [&str; 11] = [
    ALTERNATIVE,
    "served",
    "rerouted",
    "served by a retry",
    "served by a fallback",
    "served after a skipped fallback",
    "served by a plugin",
    "failed",
    "failed at the last attempt",
    "denied",
    "denied after a retry",
];

#[tokio::test]
async fn generated_requests_obey_the_rules_of_admission() {
    let seeds = seeds();
    let findings = RefCell::new(Findings::default());
    let run_cluster = async |(turn, needs_token): (u64, bool)| {
        let mut own = seeds.clone().filter(|seed| seed % CLUSTERS.len() as u64 == turn).peekable();
        if own.peek().is_none() {
            return;
        }
        let mut cluster = Cluster::start(needs_token).await;
        for seed in own {
            run_seed(&mut cluster, seed, &findings).await;
        }
    };
    futures_util::future::join_all((0..).zip(CLUSTERS).map(run_cluster)).await;
    let findings = findings.into_inner();
    let report = findings.report();
    assert!(report.is_empty(), "{report}");
    if seeds == DEFAULT_SEEDS {
        for outcome in OUTCOMES {
            assert!(findings.outcomes.contains(outcome), "no request is {outcome}");
        }
        for rule in TARGETS {
            let count = findings.exercised.get(&rule).copied().unwrap_or_default();
            assert!(count >= MIN_EXERCISES, "only {count} requests exercise {rule:?}");
        }
    }
}

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("ADMISSION_SEEDS") else { return DEFAULT_SEEDS };
    let (first, end) = seeds.split_once("..").expect("ADMISSION_SEEDS is FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

async fn run_seed(cluster: &mut Cluster, seed: u64, findings: &RefCell<Findings>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let target = TARGETS[seed as usize / CLUSTERS.len() % TARGETS.len()];
    let (mut config, targeted) = search(&mut rng, cluster.needs_token, target);
    config.asks_plugins = seed / CLUSTERS.len() as u64 / TARGETS.len() as u64 % 2 == 1;
    let untargeted = Request::generate(&mut rng, &config);
    cluster.enter_at(rng.random_range(0..2));
    let has_upload = rng.random_bool(SHARE_OF_UPLOADS);
    let mut upload_rng = StdRng::seed_from_u64(rng.random());

    let mut trial = Trial::start(cluster, &config).await;
    let mut runs = Vec::new();
    for request in [&targeted, &untargeted] {
        let prediction = model::predict(&config, request);
        findings.borrow_mut().count(&prediction);
        let run = predicted::check(&mut trial, request, &prediction).await;
        pairs::without_routers(&mut trial, &run).await;
        runs.push(run);
    }
    pairs::as_grpc(&mut trial, &runs[rng.random_range(0..2)]).await;
    pairs::after_stranger(&mut trial, &mut rng, &runs[1]).await;
    grants::with_token_copy(&mut trial, &mut rng, &runs[0]).await;
    grants::with_chosen_agent(&mut trial, &mut rng, &runs[0]).await;
    if grants::with_offered_key(&mut trial, &mut rng, &runs[0]).await {
        findings.borrow_mut().outcomes.insert(ALTERNATIVE);
    }

    let mut violations = trial.violations;
    if has_upload {
        violations.extend(uploads::check(cluster, &mut upload_rng).await);
    }
    for violation in violations {
        findings.borrow_mut().add(seed, violation);
    }
}

/// Most rules need several coincidences, and the model finds those much faster than requests to a node would.
fn search(rng: &mut StdRng, needs_token: bool, target: Rule) -> (Config, Request) {
    let mut candidates_left = if target.needs_token() && !needs_token { 1 } else { MAX_CANDIDATES };
    loop {
        let mut config = Config::generate(rng, needs_token);
        let mut request = Request::generate(rng, &config);
        motifs::arrange(rng, target, &mut config, &mut request);
        candidates_left -= 1;
        if candidates_left == 0 || model::predict(&config, &request).exercises(target) {
            return (config, request);
        }
    }
}
