//! Command-line flags: one per key, plus `--config.path` and `--config.expand-env`.

use std::ffi::OsString;
use std::marker::PhantomData;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use piko_units::ConfigSpec;

use crate::keys::{self, Key, Shape};
use crate::typed::scalars;

/// The configuration flags of a command: `--config.path`, `--config.expand-env` and one per key. Add them to a command
/// with `#[command(flatten)]`.
pub struct Flags<T> {
    /// The matches of the command, then of its parent. The first that sets a flag wins.
    matches: Vec<ArgMatches>,
    /// The file that is read unless a flag or a variable names one.
    default_file: Option<String>,
    /// The keys of that file that are not read.
    pub(crate) ignored_keys: Vec<String>,
    config: PhantomData<fn() -> T>,
}

impl<T> Flags<T> {
    fn new(matches: Vec<ArgMatches>) -> Flags<T> {
        Flags { matches, default_file: None, ignored_keys: Vec::new(), config: PhantomData }
    }

    /// Reads this file, without the `ignored_keys`. It is for flags that name no file.
    pub fn with_default_file(self, path: &Path, ignored_keys: Vec<String>) -> Flags<T> {
        Flags { default_file: Some(path.to_string_lossy().into_owned()), ignored_keys, ..self }
    }
}

impl<T: ConfigSpec> Args for Flags<T> {
    fn augment_args(command: Command) -> Command {
        // Deferred, so that flags are built only for the command that runs.
        command.defer(with_flags::<T>)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<T: ConfigSpec> FromArgMatches for Flags<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Flags::new(vec![matches.clone()]))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.matches = vec![matches.clone()];
        Ok(())
    }
}

impl<T: ConfigSpec> Flags<T> {
    /// Parses configuration flags alone. The first argument is the program name.
    ///
    /// # Errors
    /// If a flag is unknown. The error is the one a command with these flags would report.
    pub fn parse<W: Into<OsString> + Clone>(args: impl IntoIterator<Item = W>) -> Result<Self, clap::Error> {
        Self::from_arg_matches(&with_flags::<T>(Command::new("piko")).try_get_matches_from(args)?)
    }

    /// Combines these flags with those of the parent command, as in `piko agent --log.level debug http 4000`. This
    /// command's flags take precedence, and lists add up.
    pub fn with_parent(&self, parent: &Flags<T>) -> Flags<T> {
        Flags::new([&self.matches[..], &parent.matches[..]].concat())
    }

    /// The path of the configuration file, if one is set.
    pub fn path(&self) -> Option<String> {
        let path = self.matches.iter().find_map(|matches| matches.get_one::<String>("config.path").cloned());
        let named = path.or_else(|| std::env::var("PIKO_CONFIG_PATH").ok()).filter(|path| !path.is_empty());
        named.or_else(|| self.default_file.clone())
    }

    /// Whether variable references in the file are expanded.
    pub(crate) fn expands(&self) -> bool {
        let variable = || std::env::var("PIKO_CONFIG_EXPAND_ENV").is_ok_and(|v| v == "true" || v == "1");
        self.switch("config.expand-env").unwrap_or_else(variable)
    }

    /// The values on the command line for a key, under each spelling that is used. The current one comes first.
    pub(crate) fn values(&self, key: &Key) -> Vec<(String, Vec<String>)> {
        // Lists of structs have no flag, and clap (a debug build) panics when asked for one that does not exist.
        if key.shape == Shape::Structs {
            return Vec::new();
        }
        let spellings = std::iter::once(key.path.as_str()).chain(old_spellings::<T>(key));
        let given = |name: &str| if key.shape == Shape::List { self.list(name) } else { self.given(name) };
        let mut values: Vec<_> = spellings.filter_map(|name| Some((name.to_owned(), given(name)?))).collect();
        if let Some(section) = access_log_switch(key) {
            values.extend(self.switch(section).map(|on| (section.to_owned(), vec![(!on).to_string()])));
        }
        values
    }

    /// The TLS sections whose `enabled` flag is on the command line, with its value.
    pub(crate) fn tls_switches(&self) -> Vec<(String, bool)> {
        let given = |key: &Key| {
            let section = tls_switch(key)?;
            Some((section.to_owned(), self.switch(&format!("{section}.enabled"))?))
        };
        keys::of::<T>().iter().filter_map(given).collect()
    }

    /// The values on the command line for one flag.
    pub(crate) fn given(&self, id: &str) -> Option<Vec<String>> {
        Some(self.matches_with(id)?.get_many::<String>(id).into_iter().flatten().cloned().collect())
    }

    /// The values for the flag of a list, starting with those of the parent command.
    fn list(&self, id: &str) -> Option<Vec<String>> {
        self.matches_with(id)?;
        let levels = self.matches.iter().rev().filter_map(|matches| matches.get_many::<String>(id));
        Some(levels.flatten().cloned().collect())
    }

    fn switch(&self, id: &str) -> Option<bool> {
        self.matches_with(id)?.get_one(id).copied()
    }

    fn matches_with(&self, id: &str) -> Option<&ArgMatches> {
        self.matches.iter().find(|matches| matches.value_source(id) == Some(ValueSource::CommandLine))
    }
}

fn old_spellings<T: ConfigSpec>(key: &Key) -> impl Iterator<Item = &str> {
    T::ALIASES.iter().filter(|(_, current)| *current == key.path).map(|(old, _)| *old)
}

/// `--access-log=false` of Piko in Go stands for `--access-log.disable`.
fn access_log_switch(key: &Key) -> Option<&str> {
    key.path.strip_suffix(".disable").filter(|section| section.ends_with("access_log"))
}

/// Piko in Go has `--SECTION.enabled` for the TLS of each port.
fn tls_switch(key: &Key) -> Option<&str> {
    key.path.strip_suffix(".client_cas")
}

fn arg(id: &str, shape: Shape) -> Arg {
    let arg = Arg::new(id.to_owned()).long(keys::flag(id));
    match shape {
        Shape::Bool => {
            // `--flag` alone means true, and must not take the argument after it for its value.
            let arg = arg.num_args(0..=1).require_equals(true).default_missing_value("true");
            arg.value_name("true|false")
        }
        Shape::List => arg.action(ArgAction::Append).value_delimiter(',').value_name("VALUE,..."),
        // A token may begin with a dash.
        _ => arg.value_name("VALUE").allow_hyphen_values(true),
    }
}

fn switch_arg(id: &str) -> Arg {
    arg(id, Shape::Bool).value_parser(|text: &str| scalars::switch(text).ok_or("expected true or false"))
}

fn with_flags<T: ConfigSpec>(command: Command) -> Command {
    let command = command
        .arg(
            Arg::new("config.path")
                .long("config.path")
                .value_name("FILE")
                .help("YAML configuration file [env: PIKO_CONFIG_PATH]"),
        )
        .arg(
            Arg::new("config.expand-env")
                .long("config.expand-env")
                .action(ArgAction::SetTrue)
                .help("Expand ${VAR} and ${VAR:default} in the file [env: PIKO_CONFIG_EXPAND_ENV]"),
        );
    // The last of a repeated flag wins, so that a script can append to a base command.
    let mut command = command.next_line_help(true).args_override_self(true);
    let mut hidden = Vec::new();
    for key in keys::of::<T>().iter().filter(|key| key.shape != Shape::Structs) {
        command =
            command.arg(arg(&key.path, key.shape).help(key.help_line()).help_heading(heading(&key.path)));
        hidden.extend(old_spellings::<T>(key).map(|old| arg(old, key.shape)));
        hidden.extend(access_log_switch(key).map(switch_arg));
        hidden.extend(tls_switch(key).map(|section| switch_arg(&format!("{section}.enabled"))));
    }
    for (key, _) in T::REMOVED {
        let is_bool = key.ends_with(".disable") || key.ends_with(".insecure_skip_verify");
        hidden.push(arg(key, if is_bool { Shape::Bool } else { Shape::Text }));
    }
    command.args(hidden.into_iter().map(|arg| arg.hide(true)))
}

/// The `--help` heading for a key.
fn heading(path: &str) -> &'static str {
    let has = |word: &str| path.split('.').any(|segment| segment == word);
    let last = path.rsplit('.').next().unwrap_or_default();
    match path.split('.').next().unwrap_or_default() {
        _ if has("auth")
            || has("tls")
            || matches!(last, "token" | "token_file" | "secret" | "secret_file") =>
        {
            "Security"
        }
        _ if has("bind_addr") || has("advertise_addr") => "Listen",
        "log" => "Logs",
        _ if has("access_log") => "Logs",
        "cluster" | "data_dir" => "Cluster",
        "connect" => "Connect",
        "plugins" | "plugin_cache_dir" => "Plugins",
        "endpoints" | "listeners" | "ports" => "Listeners",
        "grace_period" | "shutdown_delay" => "Shutdown",
        "health" => "Health checks",
        _ if has("limits") || has("connections") || last.starts_with("max_") || last.contains("timeout") => {
            "Limits and timeouts"
        }
        "proxy" => "Proxy",
        "upstream" | "tunnel" | "rebalance" => "Tunnels",
        "admin" | "server" => "Admin",
        _ => "Other keys",
    }
}
