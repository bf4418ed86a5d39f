//! The plugins' additions to a request's query, path and body. They are withheld by the same rule as added headers.

use std::cell::LazyCell;
use std::collections::HashSet;

use piko_wire::header_log::{Foreign, Provenance, looks_like_credential};

/// A plugin has put one of its `secrets` into the path or the body, for another endpoint than the present one.
#[derive(Debug)]
#[non_exhaustive]
pub struct ForeignSecret;

/// The additions of one attempt, in order.
#[derive(Clone, Default)]
pub(super) struct TargetAdditions(Vec<Addition>);

#[derive(Clone)]
struct Addition {
    /// The position of the plugin that has made the addition.
    plugin: usize,
    part: Part,
    provenance: Provenance,
    is_withheld: bool,
}

#[derive(Clone, PartialEq, Eq)]
enum Part {
    /// A query parameter, as `NAME=VALUE`.
    Parameter(String),
    /// A secret in the path or the body, which cannot be taken out again.
    Secret,
}

impl TargetAdditions {
    /// Records the parameters that a call's new `target` has beyond the old one, and any secret in its path or new
    /// body.
    pub(super) fn record(
        &mut self,
        position: usize,
        has_secret: impl Fn(&[u8]) -> bool,
        old_target: &str,
        target: &str,
        body: &[u8],
    ) {
        // The old parameters go into a set, because the client chooses how many there are.
        let old = LazyCell::new(|| parameters(old_target).collect::<HashSet<_>>());
        for pair in parameters(target).filter(|pair| !old.contains(pair)) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let is_credential = looks_like_credential(&name.to_ascii_lowercase(), value.as_bytes())
                || has_secret(value.as_bytes());
            self.push(
                position,
                Part::Parameter(pair.into()),
                Provenance { is_credential, is_inherited: false },
            );
        }

        let (path, _) = target.split_once('?').unwrap_or((target, ""));
        if has_secret(path.as_bytes()) || has_secret(body) {
            self.push(position, Part::Secret, Provenance { is_credential: true, is_inherited: false });
        }
    }

    /// Returns the additions of an attempt that restarts from this checkpoint. `abandoned` has those of the attempt
    /// before.
    pub(super) fn fork(&self, abandoned: &TargetAdditions) -> TargetAdditions {
        let mut next = self.clone();
        for (addition, before) in next.0.iter_mut().zip(&abandoned.0) {
            addition.provenance.is_inherited = before.provenance.is_inherited || !before.is_withheld;
        }
        next
    }

    /// Takes the parameters of foreign plugins out of `target`. Returns the new target, if that changes it.
    pub(super) fn withhold(
        &mut self,
        foreign: &[Option<Foreign>],
        target: &str,
    ) -> Result<Option<String>, ForeignSecret> {
        for addition in &mut self.0 {
            addition.is_withheld =
                foreign[addition.plugin].is_some_and(|reason| addition.provenance.is_withheld(reason));
        }
        if self.0.iter().any(|addition| addition.is_withheld && addition.part == Part::Secret) {
            return Err(ForeignSecret);
        }

        let Some((path, _)) = target.split_once('?') else { return Ok(None) };
        if !parameters(target).any(|pair| self.is_withheld(pair)) {
            return Ok(None);
        }
        let kept = Vec::from_iter(parameters(target).filter(|pair| !self.is_withheld(pair)));
        Ok(Some(if kept.is_empty() { path.to_owned() } else { format!("{path}?{}", kept.join("&")) }))
    }

    /// Whether the last plugin that has added this parameter is foreign. A plugin sets a query only as a whole, so a
    /// parameter belongs to the plugin whose query first had it.
    fn is_withheld(&self, pair: &str) -> bool {
        let last =
            self.0.iter().rfind(|addition| matches!(&addition.part, Part::Parameter(own) if own == pair));
        last.is_some_and(|addition| addition.is_withheld)
    }

    fn push(&mut self, plugin: usize, part: Part, provenance: Provenance) {
        self.0.push(Addition { plugin, part, provenance, is_withheld: false });
    }
}

fn parameters(target: &str) -> impl Iterator<Item = &str> {
    target.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'))
}
