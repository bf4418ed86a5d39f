//! `-h`: one screen, with the examples first.

use std::ffi::OsString;

use clap::{Arg, Command};

use super::help::{GROUPS, MAX_WIDTH};
use super::table::{Look, wrap};

/// With the next prompt, a screen of 40 lines.
const MAX_LINES: usize = 39;
/// The configuration keys that a new user needs.
const COMMON_KEYS: [&str; 14] = [
    "endpoints",
    "connect.url",
    "connect.token",
    "connect.token_file",
    "connect.tls.root_cas",
    "proxy.bind_addr",
    "proxy.domains",
    "upstream.bind_addr",
    "admin.bind_addr",
    "cluster.join",
    "cluster.secret_file",
    "data_dir",
    "log.level",
    "log.format",
];

/// A name and its description.
type Row = (String, String);

/// Renders the help of the subcommand that `args` name.
pub(crate) fn render(mut root: Command, args: &[OsString]) -> String {
    root.build();
    let command = args.iter().fold(&root, |command, arg| command.find_subcommand(arg).unwrap_or(command));
    let name = command.get_bin_name().unwrap_or("piko");
    let is_root = std::ptr::eq(command, &root);
    let width = Look::of_stdout().width.unwrap_or(MAX_WIDTH).clamp(60, MAX_WIDTH);
    let mut lines = wrap(&about(command), width);
    lines.extend([String::new(), "Examples:".into()]);
    lines.extend(examples(command).iter().map(|example| format!("  {example}")));
    lines.push(String::new());
    let mut rows = Vec::new();
    if is_root {
        for (heading, names) in GROUPS {
            let commands = names.iter().filter_map(|name| command.find_subcommand(name)).enumerate();
            rows.extend(commands.map(|(at, one)| {
                (format!("{:8} {}", if at == 0 { heading } else { "" }, one.get_name()), about(one))
            }));
        }
    } else {
        lines.extend(command.clone().render_usage().to_string().lines().map(str::to_owned));
        rows.extend(subcommands(command).map(|one| (format!("  {}", one.get_name()), about(one))));
        rows.extend(arguments(command));
    }
    let used: usize = lines.iter().map(|line| line.chars().count().div_ceil(width).max(1)).sum();
    lines.extend(table(&rows, width, MAX_LINES.saturating_sub(used + 2)));
    format!("{}\n\nAll options and details: {name} --help\n", lines.join("\n"))
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|one| !one.is_hide_set() && one.get_name() != "help")
}

/// The command's own examples, or else one of each of its first subcommands.
fn examples(command: &Command) -> Vec<String> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let mut lines = text.lines().skip_while(|line| !line.starts_with("Example"));
    let Some((_, first)) = lines.next().and_then(|line| line.split_once(':')) else {
        return subcommands(command).filter_map(|one| examples(one).into_iter().next()).take(3).collect();
    };
    let all = [first].into_iter().chain(lines.take_while(|line| line.starts_with(' ')));
    all.map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

fn arguments(command: &Command) -> impl Iterator<Item = Row> {
    let has_keys = command.get_arguments().any(|arg| arg.get_id() == "config.path");
    let is_shown = move |arg: &&Arg| {
        let id = arg.get_id().as_str();
        let is_key = has_keys && arg.get_help_heading().is_some();
        !arg.is_hide_set()
            && !matches!(id, "help" | "config.expand-env")
            && (!is_key || COMMON_KEYS.contains(&id))
    };
    let options = command.get_arguments().filter(|arg| !arg.is_positional());
    command.get_positionals().chain(options).filter(is_shown).map(|arg| {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let sentence = help.split(". ").flat_map(|text| text.split(" [env")).next().unwrap_or_default();
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        (format!("  {short}{arg}"), sentence.to_owned())
    })
}

/// Wraps the descriptions while there is room, and truncates the rest.
fn table(rows: &[Row], width: usize, max_lines: usize) -> Vec<String> {
    let indent = rows.iter().map(|(name, _)| name.len() + 2).max().unwrap_or_default();
    let mut lines = Vec::new();
    let mut spare = max_lines.saturating_sub(rows.len());
    for (name, description) in rows.iter().take(max_lines) {
        let parts = wrap(description, width.saturating_sub(indent + 1).max(20));
        let extra = parts.len().saturating_sub(1).min(spare);
        spare -= extra;
        let shown: Vec<&str> = parts.iter().take(extra + 1).map(String::as_str).collect();
        let more = if shown.len() < parts.len() { "…" } else { "" };
        lines.push(format!("{name:indent$}{}{more}", shown.join(&format!("\n{:indent$}", ""))));
    }
    lines
}
