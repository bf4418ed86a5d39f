//! Host and path rules with the semantics of a Kubernetes Ingress.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use piko_wire::failure::AgentFailure;
use piko_wire::path::{Matching, RequestPath, Segment, has_parent_segment, starts_with, strip_prefix};

use super::route;

/// The values of `Host` that a listener serves. A client that names the endpoint can send any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostRule {
    /// All.
    #[default]
    Any,
    /// Its `hosts`.
    Own,
    /// Its `hosts`, where a wildcard matches only one label.
    OwnSingleLabel,
    /// All but these names and wildcards, in lowercase.
    Except(Arc<BTreeSet<String>>),
}

/// How a rule's path is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PathType {
    /// Only the path itself matches.
    Exact,
    /// A prefix of whole segments.
    Prefix,
    /// A prefix whose last segment may continue. Only for a rule without a backend.
    Partial,
}

/// A path and its backend.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathRule<B> {
    /// Without a trailing slash, unless it is exact.
    pub path: String,
    /// How it is compared.
    pub kind: PathType,
    /// Its precedence, as a number of segments.
    pub depth: usize,
    /// Without one, the rule's requests fail, and do not reach another rule's backend.
    pub backend: Option<B>,
    /// The object whose guards it has, apart from the listener's.
    pub guards: Option<String>,
}

/// The path rules of one listener, in order of precedence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rules<B>(pub(crate) Vec<PathRule<B>>);

impl HostRule {
    /// Whether the listener with this endpoint and these hosts serves `host`.
    pub(crate) fn matches(&self, endpoint: &str, own: &[String], host: &str) -> bool {
        let name = host.split(':').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let covers = |pattern: &str| match pattern.strip_prefix('*') {
            Some(suffix) => name
                .strip_suffix(suffix)
                .is_some_and(|labels| *self != HostRule::OwnSingleLabel || !labels.contains('.')),
            None => pattern == name,
        };
        match self {
            HostRule::Any => true,
            _ if host.contains('@') => false,
            HostRule::Own | HostRule::OwnSingleLabel => {
                own.iter().any(|own| covers(&own.trim_end_matches('.').to_ascii_lowercase()))
            }
            HostRule::Except(others) => {
                // Wildcards sort first. One for a parent of the nodes' domain does not take `ENDPOINT.DOMAIN`.
                let mut wildcards = others.iter().take_while(|other| other.starts_with('*'));
                let is_own = name.strip_prefix(endpoint).is_some_and(|rest| rest.starts_with('.'));
                !others.contains(&name) && (is_own || !wildcards.any(|other| covers(other)))
            }
        }
    }
}

impl<B> PathRule<B> {
    /// Creates a rule without a backend. Returns `None` if the path has wildcards, dot segments or a query.
    pub fn new(path: &str, kind: PathType) -> Option<PathRule<B>> {
        let prefix = route::parse_path(path)?;
        let path = if kind == PathType::Exact { path } else { prefix }.to_owned();
        Some(PathRule { depth: path.matches('/').count(), path, kind, backend: None, guards: None })
    }

    fn matches(&self, path: &str) -> bool {
        match self.kind {
            PathType::Exact => percent_decode_str(path).eq(percent_decode_str(&self.path)),
            PathType::Prefix | PathType::Partial => strip_prefix(path, &self.path).is_some(),
        }
    }

    /// Whether some server would read the path as one of the rule's.
    fn may_match(&self, path: &RequestPath<'_>) -> bool {
        let mut own: Vec<Segment<'_>> =
            self.path.split_terminator('/').skip(1).map(|text| percent_decode_str(text).into()).collect();
        let partial = own.pop_if(|_| self.kind == PathType::Partial);
        let is_exact = self.kind == PathType::Exact;
        let has_rest = match (partial, path.segments.get(own.len())) {
            (Some(start), Some(next)) => {
                // `/` stands for an ambiguous rest.
                next.starts_with(b"/") || next.to_ascii_lowercase().starts_with(&start.to_ascii_lowercase())
            }
            (Some(_), None) => false,
            (None, next) => !is_exact || next.is_none(),
        };
        path.is_ambiguous_for(&own, is_exact)
            || (has_rest && starts_with(&path.segments, &own, Matching::Loose))
    }
}

impl<B> Rules<B> {
    /// Converts the backends of `paths`. Of two equal paths, the first wins.
    pub(crate) fn new<A, E>(
        paths: &[PathRule<A>],
        mut convert: impl FnMut(&A) -> Result<B, E>,
    ) -> Result<Rules<B>, E> {
        let mut rules = Vec::with_capacity(paths.len());
        for PathRule { path, kind, depth, backend, guards } in paths {
            let backend = backend.as_ref().map(&mut convert).transpose()?;
            rules.push(PathRule {
                path: path.clone(),
                kind: *kind,
                depth: *depth,
                backend,
                guards: guards.clone(),
            });
        }
        rules.sort_by_key(|rule| (rule.kind != PathType::Exact, Reverse(rule.depth)));
        Ok(Rules(rules))
    }

    pub(crate) fn backends(&self) -> impl Iterator<Item = &B> {
        self.0.iter().filter_map(|rule| rule.backend.as_ref())
    }

    /// Returns the backend for a path. Another spelling of a closed or guarded path, such as `/ADMIN;x`, gets none.
    pub(crate) fn select(&self, path: &str) -> Result<&B, AgentFailure> {
        if has_parent_segment(path) {
            return Err(AgentFailure::PathOutside);
        }
        let found = self.0.iter().position(|rule| rule.matches(path)).ok_or(AgentFailure::NoMatchingRule)?;
        let backend = self.0[found].backend.as_ref().ok_or(AgentFailure::NoBackend)?;
        let parsed = std::cell::LazyCell::new(|| RequestPath::parse(path));
        for (index, rule) in self.0.iter().enumerate() {
            let is_stricter =
                rule.backend.is_none() || (rule.guards.is_some() && rule.guards != self.0[found].guards);
            if is_stricter && Option::as_ref(&parsed).is_none_or(|path| index < found && rule.may_match(path))
            {
                return Err(if rule.backend.is_some() {
                    AgentFailure::NoMatchingRule
                } else {
                    AgentFailure::NoBackend
                });
            }
        }
        Ok(backend)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// The rule that gets a request. `=` marks an exact path, `!` a missing backend, `~` a partial path, `+` a guard.
    fn select<'a>(rules: &[&'a str], host: &str, path: &str) -> Result<&'a str, AgentFailure> {
        let rule = |text: &&'a str| {
            let kind = match &text[..1] {
                "=" => PathType::Exact,
                "~" => PathType::Partial,
                _ => PathType::Prefix,
            };
            PathRule {
                backend: (!text.starts_with(['!', '~'])).then_some(*text),
                guards: text.starts_with('+').then(String::new),
                ..PathRule::new(text.trim_start_matches(['=', '!', '~', '+']), kind).unwrap()
            }
        };
        if !HostRule::OwnSingleLabel.matches("a", &["*.foo.com".into()], host) {
            return Err(AgentFailure::NoMatchingRule);
        }
        let rules =
            Rules::new(&rules.iter().map(rule).collect::<Vec<_>>(), |text| Ok::<_, AgentFailure>(*text))?;
        rules.select(path).copied()
    }

    /// The table of examples in the Kubernetes documentation.
    #[test]
    fn paths_match_as_specified() {
        for (rules, path, expected) in [
            (&["/"][..], "/any", Some("/")),
            (&["=/foo"], "/foo", Some("=/foo")),
            (&["=/foo"], "/bar", None),
            (&["=/foo"], "/foo/", None),
            (&["=/foo/"], "/foo", None),
            (&["/foo"], "/foo/", Some("/foo")),
            (&["/foo/"], "/foo", Some("/foo/")),
            (&["/foo"], "/FOO", None),
            (&["/aaa/bb"], "/aaa/bbb", None),
            (&["/aaa/bbb"], "/aaa/bbb/ccc", Some("/aaa/bbb")),
            (&["/aaa/bbb"], "/aaa/bbbxyz", None),
            (&["/", "/aaa"], "/aaa/ccc", Some("/aaa")),
            (&["/", "/aaa", "/aaa/bbb"], "/aaa/bbb", Some("/aaa/bbb")),
            (&["/", "/aaa", "/aaa/bbb"], "/ccc", Some("/")),
            (&["/foo", "=/foo"], "/foo", Some("=/foo")),
        ] {
            assert_eq!(
                select(rules, "a.foo.com", path),
                expected.ok_or(AgentFailure::NoMatchingRule),
                "{rules:?} {path}"
            );
        }
    }

    #[test]
    fn request_never_reaches_the_backend_of_a_shorter_path() {
        assert_eq!(select(&["/", "!/admin"], "a.foo.com", "//admin/x"), Err(AgentFailure::NoBackend));
        assert_eq!(select(&["/", "!/admin"], "a.foo.com", "/x/../admin"), Err(AgentFailure::PathOutside));
    }

    #[test]
    fn guard_covers_every_spelling() {
        for path in ["/ADMIN", "/admin;x/y", "/admin%2fy", "/admin.", "//x/admin"] {
            for rule in ["+/admin", "!/admin", "~/adm"] {
                assert!(select(&["/", rule], "a.foo.com", path).is_err(), "{rule} {path}");
            }
        }
        assert_eq!(select(&["/", "+/admin", "~/b"], "a.foo.com", "/admins/a%2fb"), Ok("/"));
    }

    #[test]
    fn wildcard_matches_one_label() {
        assert_eq!(select(&["/"], "bar.foo.com:8000", "/"), Ok("/"));
        assert_eq!(select(&["/"], "baz.bar.FOO.com.:8000", "/"), Err(AgentFailure::NoMatchingRule));
    }
}
