//! The endpoint of a command that names none: the token's, or a random one that is easy to read aloud.

use piko_agent::checkup;
use piko_agent::config::ConnectConfig;
use piko_auth::{EndpointGrant, sign};
use piko_wire::{EndpointId, MAX_LABEL};

use crate::commands::support::process;

/// Short words that sound distinct.
const ADJECTIVES: [&str; 32] = [
    "amber", "brave", "calm", "clear", "cosy", "dry", "early", "fair", "fast", "fine", "fresh", "glad",
    "gold", "grand", "green", "happy", "keen", "kind", "light", "lucky", "mild", "neat", "noble", "quick",
    "quiet", "round", "sharp", "silver", "smart", "sunny", "warm", "wise",
];
const NOUNS: [&str; 32] = [
    "apple", "badger", "beach", "birch", "brook", "cedar", "cloud", "comet", "coral", "crane", "dune",
    "falcon", "fern", "field", "forest", "garden", "harbor", "hill", "island", "lake", "maple", "meadow",
    "moon", "otter", "pine", "pond", "river", "robin", "stone", "tiger", "valley", "wave",
];
/// Omits the easily confused 0, o, 1 and l.
const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// The unverified grants of the agent's token. Empty if it cannot be read, which the agent itself reports.
pub(crate) async fn token_grants(connect: &ConnectConfig) -> Vec<EndpointGrant> {
    let token = checkup::token(connect).await.and_then(|token| sign::read(&token).ok());
    token.map(|token| EndpointGrant::all(&token.claims)).unwrap_or_default()
}

/// Chooses a name that the token permits, unless that would be a guess.
pub(super) fn choose(connect: &ConnectConfig) -> anyhow::Result<String> {
    let grants = process::block_on_current_thread(token_grants(connect))?;
    let random = generate();
    let mut names = Vec::new();
    let mut under_wildcard = None;
    for grant in &grants {
        match grant {
            EndpointGrant::Prefix { prefix } => {
                let room = MAX_LABEL.saturating_sub(prefix.len()).clamp(1, random.len());
                return Ok(format!("{prefix}{}", &random[random.len() - room..]));
            }
            EndpointGrant::Name(name) if name.parse::<EndpointId>().is_ok() => match name.strip_prefix('*') {
                Some(suffix) => under_wildcard = Some(format!("{random}{suffix}")),
                None => names.push(name.as_str()),
            },
            _ => {}
        }
    }
    names.dedup();
    match (&names[..], under_wildcard) {
        ([name], _) => Ok((*name).to_owned()),
        (_, Some(name)) => Ok(name),
        // A guess among several could take another service's traffic, and a node without authentication accepts any name.
        (_, None) => Ok(random),
    }
}

/// Generates a name like `quiet-otter-x7k2`, one of 2^30.
fn generate() -> String {
    let number: u32 = rand::random();
    let five_bits = |from: u32| (number >> from & 31) as usize;
    let end: String = (0..4).map(|i| char::from(LETTERS[five_bits(10 + 5 * i)])).collect();
    format!("{}-{}-{end}", ADJECTIVES[five_bits(0)], NOUNS[five_bits(5)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_dns_labels() {
        let names: std::collections::HashSet<String> = (0..100).map(|_| generate()).collect();
        assert!(names.len() > 98, "{names:?}");
        for name in names {
            assert!(
                name.len() < 30
                    && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'),
                "{name}"
            );
        }
    }
}
