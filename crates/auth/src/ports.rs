//! The public ports that a token grants: `piko.ports`.

use std::ops::RangeInclusive;

/// One entry of `piko.ports`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortGrant {
    /// Any port that the node chooses.
    Auto,
    /// These ports, whether the agent or the node chooses.
    Range(RangeInclusive<u16>),
}

impl PortGrant {
    /// Parses `auto`, `15432` or `15000-15099`.
    pub fn parse(text: &str) -> Option<PortGrant> {
        if text == "auto" {
            return Some(PortGrant::Auto);
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;
        (first > 0 && first <= last).then_some(PortGrant::Range(first..=last))
    }
}
