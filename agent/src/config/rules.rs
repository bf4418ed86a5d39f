//! Host and path rules with the semantics of a Kubernetes Ingress.

use std::cmp::Reverse;

use percent_encoding::percent_decode_str;
use piko_units::Invalid;
use piko_wire::failure::Failure;
use piko_wire::path::{has_parent_segment, strip_prefix};

use super::listener::{HostHeader, Listener};
use super::route::{self, RouteConfig};

/// A path and its backend.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathRule {
    /// The path, or a prefix of whole segments.
    pub path: String,
    /// Only `path` itself matches.
    pub is_exact: bool,
    /// The backend's address. Without one, the rule's requests fail, and do not reach another rule's backend.
    pub addr: Option<String>,
}

/// The validated rules of one listener.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    /// `.example.com` for the host `*.example.com`.
    wildcard_suffix: Option<String>,
    /// In order of precedence, each with the index of its route.
    paths: Vec<(PathRule, Option<usize>)>,
}

impl PathRule {
    /// Creates a rule without a backend.
    ///
    /// # Errors
    /// If the path is not a plain one.
    pub fn new(path: &str, is_exact: bool) -> Result<PathRule, String> {
        let prefix = route::parse_path(path).ok_or_else(|| {
            format!("{path:?} is not a plain path; use a form like /api, without wildcards, dot segments or a query")
        })?;
        Ok(PathRule { path: if is_exact { path } else { prefix }.to_owned(), is_exact, addr: None })
    }

    fn matches(&self, path: &str) -> bool {
        match self.is_exact {
            true => percent_decode_str(path).eq(percent_decode_str(&self.path)),
            false => strip_prefix(path, &self.path).is_some(),
        }
    }
}

impl Rules {
    /// Adds a route to `listener` for each backend. Of two equal paths, the first wins.
    pub(super) fn new(
        listener: &mut Listener,
        paths: &[PathRule],
        host_header: &HostHeader,
    ) -> Result<Rules, Invalid> {
        let mut sorted = paths.to_vec();
        sorted.sort_by_key(|rule| (!rule.is_exact, Reverse(rule.path.matches('/').count())));
        let (routes, mut paths) = (&mut listener.routes, Vec::new());
        for mut rule in sorted {
            let index = rule.addr.is_some().then_some(routes.len());
            if let Some(addr) = rule.addr.take() {
                let config = RouteConfig { path: "/".into(), addr, strip_prefix: false };
                routes.extend(route::resolve("", &[config], |http| host_header.resolve(http))?);
            }
            paths.push((rule, index));
        }
        let wildcard_suffix =
            listener.hosts.first().and_then(|host| host.strip_prefix('*')).map(str::to_owned);
        Ok(Rules { wildcard_suffix, paths })
    }

    /// Returns the index of the route for a request.
    pub(crate) fn select(&self, host: Option<&str>, path: &str) -> Result<usize, Failure> {
        if has_parent_segment(path) {
            return Err(Failure::PathOutside);
        }
        if host.is_some_and(|host| self.is_below_wildcard(host)) {
            return Err(Failure::NoMatchingRule);
        }
        let (_, route) =
            self.paths.iter().find(|(rule, _)| rule.matches(path)).ok_or(Failure::NoMatchingRule)?;
        route.ok_or(Failure::NoBackend)
    }

    /// A node's wildcard matches any number of labels, and that of an Ingress only one.
    fn is_below_wildcard(&self, host: &str) -> bool {
        let Some(suffix) = &self.wildcard_suffix else { return false };
        let name = host.split(':').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        name.strip_suffix(suffix).is_some_and(|labels| labels.contains('.'))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::config::{AgentConfig, ListenerConfig, Protocol};

    /// The rule that gets a request. `=` marks an exact path, and `!` a missing backend.
    fn select<'a>(rules: &[&'a str], host: &str, path: &str) -> Result<&'a str, Failure> {
        let rule = |(i, text): (usize, &&str)| PathRule {
            addr: (!text.starts_with('!')).then(|| format!("backend:{}", i + 1)),
            ..PathRule::new(text.trim_start_matches(['=', '!']), text.starts_with('=')).unwrap()
        };
        let config = ListenerConfig {
            hosts: vec!["*.foo.com".into()],
            ..ListenerConfig::new("a", "1", Protocol::Http)
        };
        let mut listener = AgentConfig::default().resolve_listener("", config).unwrap();
        listener
            .set_rules(&rules.iter().enumerate().map(rule).collect::<Vec<_>>(), &HostHeader::Keep)
            .unwrap();
        let route = &listener.routes[listener.rules.as_ref().unwrap().select(Some(host), path)?];
        Ok(rules[usize::from(route.service.authority().unwrap().port_u16().unwrap()) - 1])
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
                expected.ok_or(Failure::NoMatchingRule),
                "{rules:?} {path}"
            );
        }
    }

    #[test]
    fn request_never_reaches_the_backend_of_a_shorter_path() {
        assert_eq!(select(&["/", "!/admin"], "a.foo.com", "//admin/x"), Err(Failure::NoBackend));
        assert_eq!(select(&["/", "!/admin"], "a.foo.com", "/x/../admin"), Err(Failure::PathOutside));
    }

    #[test]
    fn wildcard_matches_one_label() {
        assert_eq!(select(&["/"], "bar.foo.com:8000", "/"), Ok("/"));
        assert_eq!(select(&["/"], "baz.bar.FOO.com.:8000", "/"), Err(Failure::NoMatchingRule));
    }
}
