//! Flags that take one value and are given several. The last one wins, so that a script can append to a base command.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write as _;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command};

/// Commands with the flags that select what they act on. Success would suggest that they acted on every value.
const TARGETS: [(&str, &[&str]); 3] =
    [("revoke", &["id", "subject", "tenant"]), ("drain", &["forward"]), ("reload", &["forward"])];

/// Warns of each value that a later one replaces, without printing either. `command` has parsed `args`.
///
/// # Errors
/// If the value is one of [`TARGETS`].
pub(crate) fn check(mut command: &Command, args: &[OsString]) -> Result<(), clap::Error> {
    let mut words = args.iter().skip(1).map(|word| word.to_string_lossy()).take_while(|word| word != "--");
    let mut seen = BTreeMap::new();
    while let Some(word) = words.next() {
        command = command.find_subcommand(&*word).unwrap_or(command);
        let Some((arg, attached)) = find_option(command, &word) else { continue };
        let value = attached.map(str::to_owned).or_else(|| words.next().map(String::from));
        let name = arg.get_long().unwrap_or(arg.get_id().as_str());
        let replaces = seen.insert(name, value.clone()).is_some_and(|earlier| earlier != value);
        if !replaces || !matches!(arg.get_action(), ArgAction::Set) || is_setting(arg) {
            continue;
        }
        let flag = word.split('=').next().filter(|flag| flag.starts_with("--"));
        let flag = flag.map_or_else(|| format!("--{name}"), str::to_owned);
        if TARGETS.iter().any(|(of, flags)| *of == command.get_name() && flags.contains(&name)) {
            let message = format!("{flag} takes one value; run the command once for each\n");
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        let _ = writeln!(std::io::stderr(), "warning: {flag} takes one value; only the last one is used");
    }
    Ok(())
}

/// The flag that `word` names, if it needs a value, and the value if `word` includes it.
fn find_option<'c, 'w>(command: &'c Command, word: &'w str) -> Option<(&'c Arg, Option<&'w str>)> {
    let mut options =
        command.get_arguments().filter(|arg| arg.get_num_args().is_some_and(|count| count.min_values() > 0));
    if let Some(long) = word.strip_prefix("--") {
        let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
        let arg = options.find(|arg| {
            arg.get_long() == Some(name) || arg.get_all_aliases().unwrap_or_default().contains(&name)
        });
        return Some((arg?, value));
    }
    let short = word.strip_prefix('-')?;
    options.find_map(|arg| {
        let value = short.strip_prefix(arg.get_short()?)?;
        Some((arg, (!value.is_empty()).then(|| value.trim_start_matches('='))))
    })
}

/// Whether the flag is a key of the configuration, which is made of overrides. Files of CAs look as if they added up.
fn is_setting(arg: &Arg) -> bool {
    let is_key = arg.get_value_names().unwrap_or_default().iter().any(|name| name.as_str() == "VALUE");
    is_key && !arg.get_id().as_str().ends_with("_cas")
}
