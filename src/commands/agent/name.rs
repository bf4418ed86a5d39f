//! Random endpoint names that are easy to read aloud and unlikely to collide.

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

/// Generates a name like `quiet-otter-x7k2`, one of 2^30.
pub(super) fn generate() -> String {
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
