//! The command-line reference, from the `--help` output of every command.

use crate::markdown::{Page, code, link_to, prose};
use crate::{configuration, piko};

/// The parsed help of one command.
#[derive(Default)]
struct Help {
    about: String,
    usage: String,
    commands: Vec<Item>,
    /// Positional arguments and flags.
    arguments: Vec<Item>,
    /// Examples and notes after the lists.
    footer: String,
}

/// An entry in a list of commands or arguments.
#[derive(PartialEq)]
struct Item {
    term: String,
    description: String,
}

pub(crate) fn page() -> Page {
    let mut page = Page::new("Command-line reference", "the output of `piko --help`");
    add_command(&mut page, &[], &[]);
    page
}

/// Adds a command and, recursively, its subcommands. Arguments that it shares with its parent are not repeated.
fn add_command(page: &mut Page, path: &[&str], parent_arguments: &[Item]) {
    let mut help = Help::parse(&piko(&[path, &["--help"]].concat()), path.is_empty());
    help.commands.retain(|command| command.term != "help");
    help.arguments.retain(|argument| !argument.term.ends_with("--help"));
    let title = |path: &[&str]| code(&[&["piko"], path].concat().join(" "));
    if !path.is_empty() {
        page.heading(path.len() + 1, &title(path));
    }
    if path == ["server", "status"] {
        return page.text(&format!("The same as {}.", link_to(&title(&["status"]))));
    }
    for paragraph in help.about.split("\n\n") {
        page.text(&prose(paragraph));
    }
    page.preformatted(&help.usage);
    let command_row =
        |item: &Item| [link_to(&title(&[path, &[&item.term]].concat())), prose(&item.description)];
    page.table(["Command", "Description"], help.commands.iter().map(command_row));
    let configuration = help.remove_configuration_flags();
    let argument_row = |item: &Item| [code(&item.term), prose(&item.description)];
    let inherits =
        !parent_arguments.is_empty() && parent_arguments.iter().all(|item| help.arguments.contains(item));
    let own = help.arguments.iter().filter(|item| !(inherits && parent_arguments.contains(item)));
    page.table(["Argument", "Description"], own.map(argument_row));
    if inherits {
        page.text(&format!("Accepts the options of {}.", link_to(&title(&path[..path.len() - 1]))));
    }
    if let Some(kind) = configuration {
        page.text(&format!("Accepts the [{kind} configuration keys](configuration.md#{kind}) as flags."));
    }
    page.preformatted(help.footer.trim());
    for command in &help.commands {
        add_command(page, &[path, &[&command.term]].concat(), &help.arguments);
    }
}

impl Help {
    /// The top-level help lists its commands under several headings instead of "Commands".
    fn parse(text: &str, is_top_level: bool) -> Help {
        let (about, rest) = text.split_once("Usage: ").unwrap();
        let (usage, rest) = rest.split_once("\n\n").unwrap();
        let usage = usage.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let mut help = Help { about: about.to_owned(), usage, ..Help::default() };
        let mut lines = rest.lines().peekable();
        while let Some(heading) = lines.next() {
            let body: Vec<_> =
                std::iter::from_fn(|| lines.next_if(|line| line.is_empty() || line.starts_with(' ')))
                    .collect();
            let first = match body.first() {
                Some(line) if heading.ends_with(':') => line.trim(),
                _ => "",
            };
            if heading == "Arguments:" || first.starts_with('-') {
                help.arguments.extend(items(&body));
            } else if heading == "Commands:" || is_top_level && help.arguments.is_empty() {
                help.commands.extend(items(&body));
            } else {
                help.footer += &([&[heading], &body[..]].concat().join("\n") + "\n");
            }
        }
        help
    }

    /// Removes the flags that the configuration reference covers, and returns their kind of configuration.
    fn remove_configuration_flags(&mut self) -> Option<&'static str> {
        self.arguments.iter().find(|item| item.flag() == "--config.path")?;
        let matching = |flags: &[String]| self.arguments.iter().filter(|item| item.is_in(flags)).count();
        // The agent's keys include the forwarder's. On a tie, `max_by_key` returns the last: the forwarder.
        let kinds = configuration::KINDS.map(|(kind, _)| (kind, configuration::flags(kind)));
        let candidates = kinds.into_iter().filter(|(_, flags)| matching(flags) > 0);
        let (kind, flags) = candidates.max_by_key(|(_, flags)| matching(flags))?;
        self.arguments.retain(|item| !item.is_in(&flags));
        Some(kind)
    }
}

impl Item {
    /// The term without its value placeholder.
    fn flag(&self) -> &str {
        self.term.split([' ', '[']).next().unwrap_or_default()
    }

    fn is_in(&self, flags: &[String]) -> bool {
        flags.iter().any(|flag| flag == self.flag())
    }
}

/// Parses a list. clap indents terms by two spaces, or by six for flags without a short form.
fn items(lines: &[&str]) -> Vec<Item> {
    let mut items: Vec<Item> = Vec::new();
    for line in lines {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 2 || indent == 6 && text.starts_with("--") {
            let (term, description) = text.split_once("  ").unwrap_or((text, ""));
            items.push(Item { term: term.to_owned(), description: description.to_owned() });
        } else if let Some(item) = items.last_mut() {
            item.description += line;
        }
    }
    items
}
