//! The violations of a run, and what its seeds have covered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::model::Prediction;
use super::rule::{Rule, TARGETS};

/// The number of seeds that the report lists for each rule.
const LISTED_SEEDS: usize = 8;

/// The rule that is broken, and how.
pub(super) type Violation = (Rule, String);

#[derive(Default)]
pub(super) struct Findings {
    /// The first description of each broken rule, by seed.
    broken: BTreeMap<Rule, BTreeMap<u64, String>>,
    /// The number of requests that could have broken each rule.
    pub(super) exercised: BTreeMap<Rule, usize>,
    pub(super) outcomes: BTreeSet<&'static str>,
}

impl Findings {
    pub(super) fn add(&mut self, seed: u64, (rule, description): Violation) {
        self.broken.entry(rule).or_default().entry(seed).or_insert(description);
    }

    pub(super) fn count(&mut self, prediction: &Prediction) {
        self.outcomes.insert(prediction.outcome);
        for rule in TARGETS.into_iter().filter(|rule| prediction.exercises(*rule)) {
            *self.exercised.entry(rule).or_default() += 1;
        }
    }

    /// An example of each broken rule, and then a line with the seeds of each. Empty if no rule is broken.
    pub(super) fn report(&self) -> String {
        let mut examples = String::new();
        let mut summary = String::new();
        for (rule, by_seed) in &self.broken {
            let (seed, description) = by_seed.first_key_value().unwrap();
            writeln!(examples, "{rule:?}, with seed {seed}: {description}\n").unwrap();
            let seeds = Vec::from_iter(by_seed.keys().take(LISTED_SEEDS));
            writeln!(summary, "{rule:?}: {} seeds, first {seeds:?}", by_seed.len()).unwrap();
        }
        examples + &summary
    }
}
