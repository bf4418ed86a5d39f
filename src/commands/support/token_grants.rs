//! The `piko token new` command for a set of listeners.

use std::collections::{BTreeMap, BTreeSet};

use piko_auth::EndpointGrant;
use piko_units::HumanDuration;
use serde_json::{Map, Value};

use super::shell_word::shell_word;

/// From this many names that differ only in a number, a prefix is granted. A token must fit in a request header.
const MIN_NUMBERED: usize = 20;
/// The claims that the command writes again.
const PLAIN_CLAIMS: [&str; 6] = ["piko", "sub", "jti", "iat", "nbf", "exp"];
const DAY_S: u64 = 24 * 60 * 60;
/// The lifetime of the tokens from `piko init`.
const DEFAULT_LIFETIME_S: u64 = 365 * DAY_S;

/// What a token must grant.
#[derive(Default)]
pub(crate) struct TokenGrants {
    endpoints: BTreeSet<String>,
    hosts: BTreeSet<String>,
    ports: BTreeSet<u16>,
    /// `auto`, and ranges as they were written.
    other_ports: BTreeSet<String>,
    tenant: Option<String>,
    subject: Option<String>,
    lifetime_s: Option<u64>,
}

impl TokenGrants {
    /// The grants, subject and lifetime of an existing token. Returns `None` if the command could not replace it, as for
    /// a token from an identity provider, or one with claims for a plugin.
    pub(crate) fn of_claims(claims: &Map<String, Value>) -> Option<TokenGrants> {
        if claims.keys().any(|name| !PLAIN_CLAIMS.contains(&name.as_str())) {
            return None;
        }
        let time = |name: &str| claims.get(name)?.as_u64();
        let piko = claims.get("piko")?;
        let texts = |key: &str| piko[key].as_array().into_iter().flatten();
        let mut grants = TokenGrants {
            endpoints: EndpointGrant::all(claims).iter().map(ToString::to_string).collect(),
            hosts: texts("hosts").filter_map(Value::as_str).map(str::to_owned).collect(),
            tenant: piko["tenant"].as_str().map(str::to_owned),
            subject: claims.get("sub").and_then(Value::as_str).map(str::to_owned),
            lifetime_s: time("exp").zip(time("iat")).and_then(|(expiry, issued)| expiry.checked_sub(issued)),
            ..TokenGrants::default()
        };
        for port in texts("ports") {
            grants.add_port(&port.as_str().map_or_else(|| port.to_string(), str::to_owned));
        }
        Some(grants)
    }

    /// Adds what a listener needs. `remote_port` is as in its configuration.
    pub(crate) fn add_listener(&mut self, endpoint: &str, hosts: &[String], remote_port: &str) {
        self.endpoints.insert(endpoint.to_owned());
        self.hosts.extend(hosts.iter().cloned());
        self.add_port(remote_port);
    }

    fn add_port(&mut self, port: &str) {
        match port.parse() {
            Ok(number) => self.ports.insert(number),
            Err(_) => !port.is_empty() && self.other_ports.insert(port.to_owned()),
        };
    }

    /// The command, for the directory in which `piko init` has written its key.
    pub(crate) fn command(&self, out: &str) -> String {
        let mut command = "piko token new --key-file agents.key".to_owned();
        let flags = [
            ("endpoints", self.endpoint_grants()),
            ("hosts", self.hosts.iter().cloned().collect()),
            ("ports", self.port_grants()),
            ("tenant", self.tenant.iter().cloned().collect()),
            ("subject", self.subject.iter().cloned().collect()),
        ];
        for (flag, values) in flags.iter().filter(|(_, values)| !values.is_empty()) {
            let value = values.join(",");
            // After a space, a value that starts with a dash would be read as a flag.
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            command += &format!(" --{flag}{separator}{}", shell_word(&value));
        }
        let lifetime = match self.lifetime_s.unwrap_or(DEFAULT_LIFETIME_S) {
            seconds if seconds.is_multiple_of(DAY_S) => format!("{}d", seconds / DAY_S),
            seconds => HumanDuration::secs(seconds).to_string(),
        };
        format!("{command} --expires {lifetime} --out {out}")
    }

    fn endpoint_grants(&self) -> Vec<String> {
        let mut by_stem = BTreeMap::<&str, Vec<String>>::new();
        for name in &self.endpoints {
            by_stem
                .entry(name.trim_end_matches(|char: char| char.is_ascii_digit()))
                .or_default()
                .push(name.clone());
        }
        let grants = |(stem, names): (&str, Vec<String>)| {
            if names.len() >= MIN_NUMBERED && !stem.is_empty() { vec![format!("{stem}*")] } else { names }
        };
        by_stem.into_iter().flat_map(grants).collect()
    }

    fn port_grants(&self) -> Vec<String> {
        let ranges = piko_migrate::port_ranges(self.ports.iter().copied());
        ranges.into_iter().chain(self.other_ports.iter().cloned()).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn long_runs_become_a_prefix_and_a_range() {
        let mut grants = TokenGrants::default();
        for number in 0..100 {
            grants.add_listener(&format!("game_{number}"), &[], &(6000 + number).to_string());
        }
        grants.add_listener("web1", &["*.example.org".into()], "");
        grants.add_listener("ssh", &[], "auto");
        let expected = "piko token new --key-file agents.key --endpoints 'game_*,ssh,web1' --hosts '*.example.org' \
                        --ports 6000-6099,auto --expires 365d --out a.token";
        assert_eq!(grants.command("a.token"), expected);
    }

    #[test]
    fn a_replacement_keeps_the_subject_and_the_lifetime() {
        let mut claims =
            serde_json::json!({"piko": {"endpoints": ["a"]}, "sub": "alice", "iat": 100, "exp": 3700});
        let grants = TokenGrants::of_claims(claims.as_object().unwrap()).unwrap();
        assert!(
            grants.command("a.token").ends_with("--endpoints a --subject alice --expires 1h --out a.token")
        );
        claims["plan"] = "free".into();
        assert!(TokenGrants::of_claims(claims.as_object().unwrap()).is_none());
    }
}
