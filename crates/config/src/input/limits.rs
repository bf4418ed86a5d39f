//! Limits on input files. Each is far above real use and keeps a parse within a few hundred MiB.

use std::cell::Cell;

/// Bytes of a configuration and its includes: over 1,600 for each of 10,000 listeners.
pub const MAX_BYTES: usize = 16 << 20;
/// Bytes of text once aliases are expanded.
pub(crate) const MAX_EXPANDED_BYTES: usize = 2 * MAX_BYTES;
/// Scalars, lists and mappings once aliases are expanded: 50 for each of 10,000 listeners.
pub const MAX_VALUES: usize = 500_000;
/// Keys of one mapping. Each entry of `proxy.tenants` grows to a few KiB of defaults.
pub(crate) const MAX_KEYS: usize = 50_000;
/// Levels of nesting. The deepest key of the schema has 7.
pub(crate) const MAX_DEPTH: usize = 64;
/// Included files: one for each of 10,000 listeners.
pub(crate) const MAX_INCLUDES: usize = 10_000;

/// A limit that the input exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Exceeded {
    #[error("is too large: the size limit is {} MiB, included files counted; is this the right file?", MAX_BYTES >> 20)]
    Size,
    #[error("its aliases expand to more than the limit of {} MiB; use fewer aliases", MAX_EXPANDED_BYTES >> 20)]
    Expansion,
    #[error("has more than the limit of {MAX_VALUES} values, aliases and included files counted")]
    Values,
    #[error("a mapping has more than the limit of {MAX_KEYS} keys")]
    Keys,
    #[error("is nested deeper than the limit of {MAX_DEPTH} levels; check the brackets and indentation")]
    Depth,
}

/// Usage so far, shared by a file and its includes.
#[derive(Default)]
pub struct Budget {
    bytes: Cell<usize>,
    expanded_bytes: Cell<usize>,
    values: Cell<usize>,
}

impl Budget {
    pub(crate) fn add_file(&self, text: &str) -> Result<(), Exceeded> {
        add(&self.bytes, text.len(), MAX_BYTES, Exceeded::Size)
    }

    pub(crate) fn add_text(&self, text: &str) -> Result<(), Exceeded> {
        add(&self.expanded_bytes, text.len(), MAX_EXPANDED_BYTES, Exceeded::Expansion)
    }

    pub(crate) fn add_value(&self) -> Result<(), Exceeded> {
        add(&self.values, 1, MAX_VALUES, Exceeded::Values)
    }
}

fn add(used: &Cell<usize>, more: usize, max: usize, error: Exceeded) -> Result<(), Exceeded> {
    used.set(used.get() + more);
    if used.get() > max { Err(error) } else { Ok(()) }
}

/// Rejects YAML that is too deep or too dense before the parser sees it. Returns the line, counted from 1.
///
/// The parser tokenizes all input before it reports anything, and takes time in proportion to the number of
/// open brackets for each token. This scan only estimates; the exact limits apply while the values are built.
pub(crate) fn prescan(text: &str) -> Result<(), (usize, Exceeded)> {
    let mut depth = 0_usize;
    let mut values = 0_usize;
    // The indentation of the line that opened a block scalar.
    let mut block = None;
    for (number, line) in (1..).zip(text.lines()) {
        let indent = line.len() - line.trim_start().len();
        if block.is_some_and(|parent| indent > parent || indent == line.len()) {
            continue;
        }
        let code = line.trim_end().trim_end_matches(['-', '+']);
        block = (depth == 0 && (code.ends_with(" |") || code.ends_with(" >"))).then_some(indent);
        // `last` skips blanks, `previous` does not.
        let mut previous = b' ';
        let mut last = b',';
        let mut bytes = line.bytes().peekable();
        while let Some(byte) = bytes.next() {
            match byte {
                b'#' if previous.is_ascii_whitespace() => break,
                b'"' | b'\'' if b"[{,:-".contains(&last) => {
                    while let Some(inside) = bytes.next().filter(|inside| *inside != byte) {
                        if inside == b'\\' && byte == b'"' {
                            bytes.next();
                        }
                    }
                }
                b'[' | b'{' => {
                    depth += 1;
                    values += 1;
                }
                b']' | b'}' => depth = depth.saturating_sub(1),
                b',' if depth > 0 => values += 1,
                b'-' | b'?' | b':' if depth == 0 && bytes.peek().is_none_or(|next| *next == b' ') => {
                    values += 1;
                }
                _ => {}
            }
            // The margin is for brackets in plain scalars, which open nothing.
            if depth > 4 * MAX_DEPTH {
                return Err((number, Exceeded::Depth));
            }
            if values > 2 * MAX_VALUES {
                return Err((number, Exceeded::Values));
            }
            previous = byte;
            if !byte.is_ascii_whitespace() {
                last = byte;
            }
        }
    }
    Ok(())
}

/// Rejects TOML or INI with too many values. Their parsers also hold every token, or an error for it, in memory.
pub fn check_tokens(text: &str) -> Result<(), Exceeded> {
    let separators = text.bytes().filter(|byte| b"\n=,.[]{}".contains(byte)).count();
    let words = text.split_ascii_whitespace().count();
    if separators.max(words) > 2 * MAX_VALUES { Err(Exceeded::Values) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_count_outside_quotes_comments_and_block_scalars() {
        let open = "[".repeat(1000);
        for text in [format!("a: '{open}'"), format!("a: \"\\\"{open}\""), format!("a: 1 # {open}")] {
            assert_eq!(prescan(&text), Ok(()));
        }
        assert_eq!(prescan(&format!("a: |-\n  {open}\n\n  {open}\nb: {open}")), Err((5, Exceeded::Depth)));
        assert_eq!(prescan(&"[ \"]\", ".repeat(1000)), Err((1, Exceeded::Depth)));
        assert_eq!(prescan(&format!("a: [it's, {open}")), Err((1, Exceeded::Depth)));
    }
}
