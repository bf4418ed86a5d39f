//! Traefik's container labels, of versions 1 to 3.

use std::collections::{BTreeMap, HashSet};

use super::{Scope, is_guard, items};

const MIDDLEWARES: &str = "traefik.http.middlewares.";
/// Chains that are nested deeper count as guards.
const MAX_CHAIN_DEPTH: usize = 3;

pub(super) struct Traefik<'a> {
    /// The middlewares that these labels define, and that restrict nothing. The name of any other middleware does not
    /// tell what it does.
    harmless: HashSet<&'a str>,
}

impl<'a> Traefik<'a> {
    pub(super) fn new(labels: &'a BTreeMap<String, String>) -> Traefik<'a> {
        let options = labels.iter().filter_map(|(label, value)| {
            let (prefix, rest) = label.split_at_checked(MIDDLEWARES.len())?;
            if !prefix.eq_ignore_ascii_case(MIDDLEWARES) {
                return None;
            }
            let (name, key) = rest.split_once('.')?;
            Some((name, key.to_ascii_lowercase(), value))
        });
        let options = Vec::from_iter(options);
        let mut traefik = Traefik { harmless: HashSet::new() };
        for _ in 0..=MAX_CHAIN_DEPTH {
            let guards = options.iter().filter(|(_, key, value)| !traefik.is_harmless_option(key, value));
            let guards: HashSet<_> = guards.map(|(name, ..)| name.to_ascii_lowercase()).collect();
            let names = options.iter().map(|(name, ..)| *name);
            traefik.harmless = names.filter(|name| !guards.contains(&name.to_ascii_lowercase())).collect();
        }
        traefik
    }

    fn is_harmless_option(&self, key: &str, value: &str) -> bool {
        match key.split_once('.').unwrap_or((key, "")) {
            ("compress" | "redirectscheme", _) => true,
            // An empty value removes the header, which the service may trust for that reason.
            ("headers", option) if option.starts_with("customrequestheaders") => !value.trim().is_empty(),
            ("headers", option) => !option.starts_with("allowedhosts"),
            ("chain", _) => self.are_harmless(value),
            _ => false,
        }
    }

    fn are_harmless(&self, middlewares: &str) -> bool {
        items(middlewares)
            .iter()
            .all(|name| self.harmless.contains(name.strip_suffix("@docker").unwrap_or(name)))
    }

    /// Whether a label may restrict access. `path` is the label's name after `traefik.`, in lowercase.
    pub(super) fn restricts(&self, path: &[&str], value: &str) -> bool {
        match path {
            ["http", "routers" | "services", _, key] if key.split('[').next() == Some("middlewares") => {
                !self.are_harmless(value)
            }
            // A middleware has no effect until a router or a service names it.
            [_, "services" | "middlewares", ..]
            | ["docker" | "swarm" | "backend", ..]
            | [_, "port" | "protocol"]
                if path.get(1) != Some(&"frontend") =>
            {
                false
            }
            [_, "routers", _, key @ ..] | ["frontend", key @ ..] | [_, "frontend", key @ ..] => match key {
                ["rule"] => !matches_whole_hosts(value),
                ["headers", ..] => !self.is_harmless_option(&key.join("."), value),
                ["service" | "rulesyntax" | "observability" | "passhostheader", ..]
                | ["tls", "certresolver"]
                | ["redirect", "entrypoint" | "permanent"] => false,
                _ => is_guard(Scope::Route, &key.join("."), value),
            },
            _ => is_guard(Scope::Proxy, &path.join("."), value),
        }
    }
}

/// Whether a router's rule admits every request for its hosts.
fn matches_whole_hosts(rule: &str) -> bool {
    let rule = rule.to_ascii_lowercase().replace(char::is_whitespace, "").replace('"', "`");
    let is_host = |matcher: &str| matcher.is_empty() || matcher.starts_with("host");
    if !rule.contains(['`', '(']) {
        // Version 1 writes rules like `Host:a,b;Method:GET`.
        return rule.split(';').all(|matcher| is_host(matcher) || matcher == "pathprefix:/");
    }
    let rule = rule.replace("pathprefix(`/`)", "");
    let unquoted = rule.split('`').step_by(2);
    unquoted.flat_map(|text| text.split(['(', ')', ',', '&', '|'])).all(is_host)
}
