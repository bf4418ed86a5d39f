//! `--help` layout: command groups and default examples.

use clap::Command;

use super::table::{Look, wrap};

/// Maximum line width, matching clap's.
pub(super) const MAX_WIDTH: usize = 100;
/// The column at which command descriptions start.
const INDENT: usize = 15;
/// The command groups in `piko --help`. Some commands are unavailable on Windows or in the agent-only build.
pub(super) const GROUPS: [(&str, &[&str]); 5] = [
    ("Run", &["server", "agent", "forward", "demo"]),
    ("Inspect", &["status", "top", "agents", "explain", "events", "requests", "replay", "doctor"]),
    ("Operate", &["reload", "apply", "export", "drain", "tunnels"]),
    ("Set up", &["init", "config", "token", "cert", "cluster", "service", "plugin", "migrate"]),
    ("Shell", &["completions", "man"]),
];

/// Adds the grouped command list and default examples to `command`.
pub(crate) fn with_layout(command: Command) -> Command {
    let listed = grouped(&command, Look::of_stdout().width.unwrap_or(MAX_WIDTH));
    with_examples(command, "").help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{listed}Options:\n{{options}}{{after-help}}\n"
    ))
}

/// Renders the commands by group, wrapped to the terminal's `width`.
fn grouped(command: &Command, width: usize) -> String {
    let room = width.min(MAX_WIDTH).saturating_sub(INDENT).max(INDENT);
    let line = |name: &&str| {
        let about = command.find_subcommand(name)?.get_about().map(ToString::to_string).unwrap_or_default();
        let about = wrap(&about, room).join(&format!("\n{:INDENT$}", ""));
        Some(format!("  {name:<12} {about}\n"))
    };
    let group = |(heading, names): &(&str, &[&str])| {
        let lines: String = names.iter().filter_map(line).collect();
        (!lines.is_empty()).then(|| format!("{heading}:\n{lines}\n"))
    };
    GROUPS.iter().filter_map(group).collect()
}

/// Gives each command without required arguments or an example its bare invocation as the example.
fn with_examples(command: Command, prefix: &str) -> Command {
    let invocation = format!("{prefix}{}", command.get_name());
    let needs_no_args =
        !command.has_subcommands() && !command.get_positionals().any(|arg| arg.is_required_set());
    let command = match command.get_after_help() {
        None if needs_no_args => command.after_help(format!("Example: {invocation}")),
        _ => command,
    };
    command.mut_subcommands(|subcommand| with_examples(subcommand, &format!("{invocation} ")))
}

#[cfg(feature = "server")]
#[cfg(test)]
mod tests {
    use clap::Command;

    use super::{GROUPS, grouped};
    use crate::commands::command;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let command = command();
        command.clone().debug_assert();
        let shown = command.get_subcommands().filter(|one| !one.is_hide_set());
        let mut shown: Vec<_> = shown.map(|one| one.get_name().to_owned()).collect();
        let mut listed: Vec<_> =
            GROUPS.iter().flat_map(|(_, names)| names.iter().map(|name| (*name).to_owned())).collect();
        shown.sort();
        listed.sort();
        assert_eq!(listed, shown);
    }

    #[test]
    fn the_list_of_commands_fits_the_terminal() {
        for (width, fits) in [(80, 80), (60, 60), (500, 100)] {
            let listed = grouped(&command(), width);
            assert!(listed.lines().all(|line| line.chars().count() <= fits), "{width}:\n{listed}");
            assert!(listed.contains("\n               "), "{width}: continuation lines are indented");
        }
    }

    /// Commands that only group subcommands are exempt.
    #[test]
    fn each_command_has_an_example_in_its_help() {
        fn visit(command: &Command, path: &str, without: &mut Vec<String>) {
            let name = command.get_name();
            let path = format!("{path} {}", command.get_name());
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let shows = |line: &str| line.contains("piko ") && line.contains(&format!(" {name}"));
            if !command.is_subcommand_required_set() && !help.lines().any(shows) {
                without.push(path.clone());
            }
            for subcommand in command.get_subcommands() {
                visit(subcommand, &path, without);
            }
        }
        let mut without = Vec::new();
        for subcommand in command().get_subcommands() {
            visit(subcommand, "piko", &mut without);
        }
        assert_eq!(without, [""; 0]);
    }
}
