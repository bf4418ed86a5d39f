//! The rule for suggesting a known key or flag in place of an unknown one. A wrong suggestion is worse than none.

/// A shorter start says too little about the name that was meant.
const MIN_PREFIX: usize = 4;

/// Whether `unknown` is a misspelling of `known`, or its start. Case and separators are ignored.
pub fn is_misspelling(unknown: &str, known: &str) -> bool {
    let letters = |name: &str| name.replace(['-', '_', '.'], "").to_lowercase();
    let unknown = letters(unknown);
    let known = letters(known);
    let max_edits = if unknown.len() <= 5 { 1 } else { 2 };
    strsim::damerau_levenshtein(&unknown, &known) <= max_edits
        || sorted(&unknown) == sorted(&known)
        || unknown.len() >= MIN_PREFIX && known.starts_with(&unknown)
        || known.len() >= MIN_PREFIX && unknown.starts_with(&known) && unknown.len() <= 2 * known.len()
}

fn sorted(name: &str) -> Vec<char> {
    let mut letters = Vec::from_iter(name.chars());
    letters.sort_unstable();
    letters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_misspellings_are_near() {
        for (unknown, known) in [
            ("tiemout", "timeout"),
            ("adr", "addr"),
            ("adnim", "admin"),
            ("address", "addr"),
            ("hostHeader", "host_header"),
            ("endpoint", "endpoint_id"),
            ("--proxy-bind-addr", "--proxy.bind-addr"),
        ] {
            assert!(is_misspelling(unknown, known), "{unknown}");
        }
        for (unknown, known) in
            [("port", "priority"), ("addr", "headers"), ("--oauth", "--route"), ("url", "udp")]
        {
            assert!(!is_misspelling(unknown, known), "{unknown}");
        }
    }
}
