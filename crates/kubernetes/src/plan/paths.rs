//! The paths of an Ingress, and what stays closed for one that is a pattern.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::HTTPIngressPath;
use piko_agent::discovery::{Discovered, PathRule, PathType};

pub(super) type Rule = PathRule<Arc<Discovered>>;

/// Characters that make a pattern of any path.
const OPERATORS: [char; 7] = ['*', '?', '[', '{', '|', '^', '\\'];
/// Characters that are also common in literal paths.
const AMBIGUOUS: [char; 3] = ['(', '+', '$'];

pub(super) fn root() -> Rule {
    Rule::new("/", PathType::Prefix).expect("it is plain")
}

/// The rule of a plain path, or else one that covers all that the path may match.
pub(super) fn parse(path: &HTTPIngressPath, uses_regex: bool) -> Result<Rule, Rule> {
    let text = path.path.as_deref().filter(|text| !text.is_empty()).unwrap_or("/");
    let is_literal = !uses_regex && path.path_type != "ImplementationSpecific";
    let is_pattern = text.contains(OPERATORS)
        || text.contains(".+")
        || text.ends_with('$')
        || (!is_literal && text.contains(AMBIGUOUS));
    let kind = if path.path_type == "Exact" { PathType::Exact } else { PathType::Prefix };
    match Rule::new(text, kind) {
        Some(rule) if !is_pattern => Ok(rule),
        _ => Err(plain_prefix(text)),
    }
}

/// Ranks a guarded pattern by its last word, so that `/api/v1` does not serve what `/api/.*/admin` guards.
pub(super) fn outrank_shorter_paths(prefix: &mut Rule, pattern: &str) {
    let words = pattern.trim_end_matches(|c: char| !c.is_alphanumeric()).replace("[^/]", ".");
    prefix.depth = prefix.depth.max(words.matches('/').count().saturating_sub(1));
}

fn plain_prefix(pattern: &str) -> Rule {
    let mut depth = 0;
    let has_alternatives = pattern.chars().any(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == '|' && depth <= 0
    });
    // Kong marks a regular expression with `/~`.
    let pattern =
        if has_alternatives { "" } else { pattern.trim_start_matches("/~").trim_start_matches('^') };
    let is_special = |c: char| !c.is_ascii_alphanumeric() && !"/-_~".contains(c);
    let (mut start, rest) = pattern.split_at(pattern.find(is_special).unwrap_or(pattern.len()));
    // A quantifier makes the character before it optional, but `/*` is a glob and `/{` a parameter.
    if rest.starts_with('?') || (rest.starts_with(['*', '{']) && !start.ends_with('/')) {
        start = &start[..start.len().saturating_sub(1)];
    }
    let is_whole = start.ends_with('/') || ["(/|$)", "($|/)", "$"].iter().any(|end| rest.starts_with(end));
    Rule::new(start, if is_whole { PathType::Prefix } else { PathType::Partial }).unwrap_or_else(root)
}
