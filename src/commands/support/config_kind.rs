//! Detection of whether a configuration file is for a node, an agent or a forwarder.

use std::any::TypeId;
use std::path::Path;

use clap::ValueEnum;
use piko_config::{escape, text};

use super::exit::BadConfig;
use super::gateway::{self, Config};

/// The command that a configuration is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Server,
    Agent,
    Forward,
}

impl Kind {
    /// The kind that commands assume.
    pub(crate) const DEFAULT: Kind = if cfg!(feature = "server") { Kind::Server } else { Kind::Agent };

    /// Infers the kind of a file, falling back to [`Kind::DEFAULT`].
    pub(crate) fn of(path: &Path) -> Kind {
        Kind::detect(path).unwrap_or(Kind::DEFAULT)
    }

    /// Checks that this build can read `path`, a file of this kind.
    pub(crate) fn supported(self, path: &Path) -> Result<Kind, BadConfig> {
        if self == Kind::Server {
            gateway::require(escape(&format!("{} is a node's configuration", path.display())))?;
        }
        Ok(self)
    }

    /// Infers the kind of a file from the top-level keys that are specific to each kind.
    fn detect(path: &Path) -> Option<Kind> {
        // A file that cannot be parsed gets the same error for every kind.
        let root = text::read_yaml(path).ok()?;
        let has = |keys: &[&str]| keys.iter().any(|key| root.get(*key).is_some());
        let kinds = [
            (Kind::Forward, &["ports"][..]),
            (Kind::Agent, &["listeners", "endpoints", "discovery", "connect"]),
            (Kind::Server, &["proxy", "upstream", "admin", "cluster"]),
        ];
        let old_agent = root["server"].get("url").is_some() || root["auth"].get("api_key").is_some();
        let known = kinds.into_iter().find(|(kind, keys)| has(keys) || *kind == Kind::Agent && old_agent);
        known.map(|(kind, _)| kind)
    }

    /// The right command for a file, if a node was given an agent's or forwarder's file, or vice versa.
    pub(crate) fn other_command<T: 'static>(path: &Path) -> Option<&'static str> {
        let (command, is_server) = match Kind::detect(path)? {
            Kind::Server => ("piko server", true),
            Kind::Agent => ("piko agent", false),
            Kind::Forward => ("piko forward start", false),
        };
        (is_server != (TypeId::of::<T>() == TypeId::of::<Config>())).then_some(command)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_agent::config::AgentConfig;

    use super::*;

    /// A forwarder's file also has `connect`. If it were read as an agent's, `piko migrate` would drop its ports.
    #[test]
    fn kind_is_inferred_from_keys() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, kind) in [
            ("connect: {url: 'http://a'}\nports: [{addr: 1, endpoint_id: a}]", Kind::Forward),
            ("endpoints: [a/b:1]\nserver: {url: 'http://a'}", Kind::Agent),
            ("{\"connect\": {}}", Kind::Agent),
            ("discovery: {docker: {}}", Kind::Agent),
            ("proxy: {}\n# connect:", Kind::Server),
            ("", Kind::DEFAULT),
        ] {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(Kind::of(file.path()), kind, "{text}");
        }
    }

    #[test]
    fn names_the_right_command_for_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let commands = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            let path = file.path();
            (Kind::other_command::<Config>(path), Kind::other_command::<AgentConfig>(path))
        };
        assert_eq!(commands("connect: {}\nproxy: {}"), (Some("piko agent"), None));
        assert_eq!(commands("cluster: {join: [a]}"), (None, Some("piko server")));
        assert_eq!(commands("log: {level: debug}"), (None, None), "valid for any kind");
    }
}
