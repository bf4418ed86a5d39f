//! Mutation fuzzing on stable Rust: runs the seeds in `tests/fuzz/corpus`, then mutated seeds.
//!
//! The same entry points run under coverage-guided libFuzzer (`make fuzz`). This loop has no coverage feedback, so it
//! only finds shallow bugs, but it runs in every `cargo test` and is deterministic for a given seed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Inputs per target. With a duration instead, the machine's speed would decide whether a test reaches a failing one.
const MIN_EXECUTIONS: usize = 5000;
/// Maximum input size in bytes. Larger inputs are slower and find no more bugs.
const MAX_INPUT_LEN: usize = 16 << 10;
/// Maximum number of mutations per input.
const MAX_MUTATIONS: u64 = 6;

/// Runs `entry` on every seed of `target`, then on a fixed number of mutated seeds, and on more until `FUZZ_SECONDS`
/// have passed. Does nothing if `FUZZ_TARGETS` is set and does not list `target`.
///
/// # Panics
/// If `entry` panics. The input is saved in `tests/fuzz/artifacts/TARGET`.
pub fn run(target: &str, entry: impl Fn(&[u8])) {
    let selected = std::env::var("FUZZ_TARGETS").unwrap_or_default();
    if !selected.is_empty() && !selected.split(' ').any(|one| one == target) {
        return;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz");
    let seeds = seeds(&root.join("corpus").join(target));
    assert!(!seeds.is_empty(), "tests/fuzz/corpus/{target} has no seeds");
    let number =
        |name: &str, default| std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(default);
    let deadline = Instant::now() + Duration::from_secs(number("FUZZ_SECONDS", 0));
    let artifacts = root.join("artifacts").join(target);
    for seed in seeds.iter() {
        one(&artifacts, &entry, seed);
    }
    let words = words(&seeds);
    let mut random = Random(number("FUZZ_SEED", 1));
    let mut executions = seeds.len();
    while executions < MIN_EXECUTIONS || Instant::now() < deadline {
        // Check the clock once per batch: most inputs take microseconds.
        for _ in 0..64 {
            one(&artifacts, &entry, &random.mutated(&seeds, &words));
            executions += 1;
        }
    }
    report_success(target, executions);
}

#[allow(clippy::print_stderr, reason = "shows that the target ran")]
fn report_success(target: &str, executions: usize) {
    eprintln!("{target}: {executions} executions");
}

fn one(artifacts: &Path, entry: impl Fn(&[u8]), input: &[u8]) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| entry(input))) {
        let saved = save(artifacts, input);
        report_failure(&saved, input);
        resume_unwind(panic);
    }
}

#[allow(clippy::print_stderr, reason = "prints the failing input")]
fn report_failure(saved: &Path, input: &[u8]) {
    eprintln!("failed with the input in {}: {}", saved.display(), input.escape_ascii());
}

fn save(artifacts: &Path, input: &[u8]) -> PathBuf {
    // FNV-1a, only used to name the file.
    let hash = input.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let file = artifacts.join(format!("crash-{hash:016x}"));
    let _ = std::fs::create_dir_all(artifacts).and_then(|()| std::fs::write(&file, input));
    file
}

/// Reads the seeds, sorted by file name so that runs are reproducible.
fn seeds(dir: &Path) -> Vec<Vec<u8>> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let mut files: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.sort();
    files.iter().filter_map(|file| std::fs::read(file).ok()).collect()
}

/// Builds a dictionary of the words and punctuation in the seeds.
fn words(seeds: &[Vec<u8>]) -> Vec<&[u8]> {
    let mut words: Vec<&[u8]> = seeds
        .iter()
        .flat_map(|seed| seed.chunk_by(|a, b| a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric()))
        .filter(|word| word.len() <= 64)
        .collect();
    words.sort_unstable();
    words.dedup();
    words
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    fn below(&mut self, n: usize) -> usize {
        (self.next() % n.max(1) as u64) as usize
    }

    fn mutated(&mut self, seeds: &[Vec<u8>], words: &[&[u8]]) -> Vec<u8> {
        let mut input = seeds[self.below(seeds.len())].clone();
        for _ in 0..=self.next() % MAX_MUTATIONS {
            self.mutate(&mut input, seeds, words);
        }
        input.truncate(MAX_INPUT_LEN);
        input
    }

    fn mutate(&mut self, input: &mut Vec<u8>, seeds: &[Vec<u8>], words: &[&[u8]]) {
        /// Common delimiters and boundary values.
        const BYTES: &[u8] = b"\0\x01\x7f\x80\xff\r\n\t \"'#$%&*+,-./09:;<=>?@AZ[\\]_az{|}~";
        let at = self.below(input.len());
        let end = (at + 1 + self.below(16)).min(input.len());
        match self.below(9) {
            0 if !input.is_empty() => input[at] ^= 1 << self.below(8),
            1 if !input.is_empty() => input[at] = BYTES[self.below(BYTES.len())],
            2 => input.insert(at, BYTES[self.below(BYTES.len())]),
            3 if !input.is_empty() => drop(input.drain(at..end)),
            4 if !input.is_empty() => {
                let again = input[at..end].to_vec();
                input.splice(at..at, again);
            }
            5 => {
                let word = words[self.below(words.len())].to_vec();
                input.splice(at..at, word);
            }
            6 if !input.is_empty() => {
                let word = words[self.below(words.len())].to_vec();
                input.splice(at..end, word);
            }
            7 => {
                let other = &seeds[self.below(seeds.len())];
                let from = self.below(other.len());
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
            _ => input.truncate(at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_deterministic_and_varied() {
        let seeds = [b"name: value, 12".to_vec(), b"{}".to_vec()];
        let words = words(&seeds);
        let inputs = || {
            let mut random = Random(7);
            (0..200).map(|_| random.mutated(&seeds, &words)).collect::<Vec<_>>()
        };
        let first = inputs();
        assert_eq!(first, inputs());
        let mut different = first;
        different.sort();
        different.dedup();
        assert!(different.len() > 150, "{} of 200 differ", different.len());
    }
}
