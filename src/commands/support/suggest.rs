//! Suggestions for commands and flags from ngrok, frp, cloudflared and the original Piko. clap's closest match would be
//! misleading, such as `top` for `http`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use piko_config::{is_misspelling, no_file_hint};

/// Unknown subcommands and their equivalents.
const COMMANDS: [(&str, &str); 10] = [
    ("http", "piko agent http 8080"),
    ("tcp", "piko agent tcp my-endpoint 22"),
    ("tunnel", "piko agent http 8080"),
    ("start", "piko agent start --config.path agent.yaml"),
    ("run", "piko agent start --config.path agent.yaml"),
    ("login", SAVE),
    ("add-authtoken", SAVE),
    ("nodes", "piko status cluster nodes"),
    ("test", "piko demo"),
    ("version", "piko --version"),
];

/// Unknown flags and their equivalents. All apply to agents and forwarders; the first two also apply to the server.
const FLAGS: [(&str, &str); 13] = [
    ("-c", "--config.path FILE"),
    ("--config", "--config.path FILE"),
    ("--url", "--connect.url URL for the address of the nodes, or --host NAME for a public host name"),
    ("--server", "--connect.url URL, the address of the nodes"),
    ("--token", "--connect.token-file FILE"),
    ("--authtoken", "--connect.token-file FILE"),
    ("--password", PASSWORD),
    ("--basic-auth", PASSWORD),
    ("--auth", PASSWORD),
    ("--domain", HOST),
    ("--hostname", HOST),
    ("--subdomain", NAME),
    ("--name", NAME),
];
const SAVE_FLAGS: [(&str, &str); 2] =
    [("--url", "--connect.url URL"), ("--token", "--connect.token-file FILE")];
const SAVE: &str = "piko config save --connect.url URL --connect.token-file FILE";
const HOST: &str =
    "piko agent http NAME 8080 for a name under the nodes' domain, or --host NAME for a custom domain";
const PASSWORD: &str = "PIKO_BASIC_AUTH=USER:PASSWORD in the environment, or --basic-auth-file FILE";
const NAME: &str = "piko agent http NAME 8080, where NAME is the first label of the host";

/// Unknown flags of one kind of listener, and their equivalents.
const LISTENER_FLAGS: [(&str, &str, &str); 4] = [
    ("tcp", "--port", PUBLIC_PORT),
    ("udp", "--port", PUBLIC_PORT),
    ("http", "--oauth", "--login NAME, where NAME is one of the nodes' proxy.logins"),
    ("http", "--remote-port", "piko agent tcp for a public port; an HTTP endpoint has a host name instead"),
];
const PUBLIC_PORT: &str = "--remote-port PORT for a public port; the service's own port needs no flag";

/// Replaces clap's suggestion in `error` if a better one is known, and removes one that is a mere guess.
pub(crate) fn with_suggestion(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let args: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
    let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
    let unknown = |kind| match error.get(kind) {
        Some(ContextValue::String(unknown)) => unknown.clone(),
        _ => String::new(),
    };
    let is_misspelled = error.get(ContextKind::SuggestedSubcommand).is_some();
    let suggestion = match error.kind() {
        ErrorKind::InvalidSubcommand if args.get(1) == Some(&"bench") => {
            Some("make bench, in a checkout of the source".to_owned())
        }
        ErrorKind::InvalidSubcommand => {
            let unknown = unknown(ContextKind::InvalidSubcommand);
            let kind = if is_misspelled { None } else { complete_command(&args, &unknown) };
            kind.or_else(|| under_agent(&args)).or_else(|| find(&COMMANDS, &unknown))
        }
        ErrorKind::UnknownArgument => flag(&args, &unknown(ContextKind::InvalidArg)),
        _ => None,
    };
    let no_file = || no_file_hint(&unknown(ContextKind::InvalidArg), &unknown(ContextKind::SuggestedArg));
    if let Some(tip) = suggestion.map(|suggestion| format!("use {suggestion}")).or_else(no_file) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if error.kind() == ErrorKind::UnknownArgument {
        remove_guesses(&mut error);
    }
    if error.kind() == ErrorKind::UnknownArgument && error.get(ContextKind::SuggestedArg).is_none() {
        // It would show the flag that clap has guessed.
        error.remove(ContextKind::Usage);
    }
    error
}

/// Removes a flag that only shares some letters with the unknown one, and the tip to pass that as a value.
fn remove_guesses(error: &mut clap::Error) {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let is_guess = !is_misspelling(&text(ContextKind::InvalidArg), &text(ContextKind::SuggestedArg));
    if is_guess {
        error.remove(ContextKind::SuggestedArg);
    }
    if let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested) {
        tips.retain(|tip| !tip.to_string().contains("as a value"));
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
}

/// Completes a command that lacks only the protocol (`piko agent 8080`, `piko forward 5432 my-database`) or the
/// `--config.path` before a file.
fn complete_command(args: &[&str], unknown: &str) -> Option<String> {
    let is_file = unknown.ends_with(".yaml") || unknown.ends_with(".yml");
    let kind = match *args.get(1)? {
        command @ ("agent" | "server") if is_file => {
            return Some(format!("piko {command} --config.path {unknown}"));
        }
        "forward" if is_file => return Some(format!("piko forward start --config.path {unknown}")),
        "agent" => "http",
        "forward" => "tcp",
        _ => return None,
    };
    let (before, after) = args.split_at(args.iter().position(|word| *word == unknown)?);
    Some([&["piko"][..], &before[1..], &[kind], after].concat().join(" "))
}

/// Completes `piko http 3000`. Flags are left out, since they are another tool's and may hold a password.
fn under_agent(args: &[&str]) -> Option<String> {
    let words: Vec<_> = args.iter().skip(1).copied().take_while(|word| !word.starts_with('-')).collect();
    matches!(words[..], ["http" | "tcp" | "udp", _, ..]).then(|| format!("piko agent {}", words.join(" ")))
}

fn flag(args: &[&str], unknown: &str) -> Option<String> {
    let applies = |(protocol, flag, _): &&(&str, &str, &str)| {
        *flag == unknown && args.get(1) == Some(&"agent") && args.contains(protocol)
    };
    if let Some((.., tip)) = LISTENER_FLAGS.iter().find(applies) {
        return Some((*tip).to_owned());
    }
    let known = match args.get(1) {
        Some(&("agent" | "forward")) => &FLAGS[..],
        Some(&"server") => &FLAGS[..2],
        Some(&"config") if args.get(2) == Some(&"save") => &SAVE_FLAGS[..],
        _ => &[],
    };
    find(known, unknown)
}

fn find(known: &[(&str, &str)], unknown: &str) -> Option<String> {
    known.iter().find(|(known, _)| *known == unknown).map(|(_, suggestion)| (*suggestion).to_owned())
}

#[cfg(feature = "server")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::command as cli;

    #[test]
    fn suggests_equivalents_for_other_tools() {
        for (args, suggestion) in [
            ("piko http 8080", "tip: use piko agent http 8080\n"),
            ("piko tunnel --url http://localhost:8080", "tip: use piko agent http 8080\n"),
            ("piko http 3000 --basic-auth a:b", "tip: use piko agent http 3000\n"),
            ("piko agent http 3000 --url app.example.com", "--host NAME"),
            ("piko agent http 3000 --password x", "tip: use PIKO_BASIC_AUTH"),
            ("piko agent tcp 22 --port 2222", "tip: use --remote-port PORT"),
            ("piko agent http 3000 --oauth google", "tip: use --login NAME"),
            ("piko agent http 3000 --remote-port 80", "tip: use piko agent tcp"),
            ("piko config add-authtoken x", "tip: use piko config save"),
            ("piko config save --url x", "tip: use --connect.url URL"),
            ("piko bench http", "tip: use make bench"),
            ("piko agent 8080", "tip: use piko agent http 8080\n"),
            ("/bin/piko agent my-endpoint 8080", "tip: use piko agent http my-endpoint 8080\n"),
            ("piko forward 5432 my-database", "tip: use piko forward tcp 5432 my-database\n"),
            ("piko agent http 8080 --url http://node:8001", "tip: use --connect.url URL"),
            ("piko server -c server.yaml", "tip: use --config.path FILE\n"),
            ("piko server server.yaml", "tip: use piko server --config.path server.yaml\n"),
            ("piko agent htp 8080", "exist: 'help', 'http'"),
            ("piko status endpoint", "similar subcommand exists: 'endpoints'"),
            ("piko server --proxy-bind-addr :1", "similar argument exists: '--proxy.bind-addr'"),
        ] {
            let argv: Vec<_> = args.split(' ').map(OsString::from).collect();
            let error = cli().try_get_matches_from(&argv).expect_err(args);
            let output = with_suggestion(error, &argv).to_string();
            assert!(output.contains(suggestion), "{args}: {output}");
            assert_eq!(output.matches("tip:").count(), 1, "{output}");
        }
    }

    #[test]
    fn a_flag_that_resembles_none_gets_no_tip() {
        for args in
            ["piko agent http 3000 --port 80", "piko agent tcp 22 --region eu", "piko agent http 3000 --zzz"]
        {
            let argv: Vec<_> = args.split(' ').map(OsString::from).collect();
            let error = cli().try_get_matches_from(&argv).expect_err(args);
            let output = with_suggestion(error, &argv).to_string();
            assert!(!output.contains("tip:") && !output.contains("--priority"), "{args}: {output}");
        }
    }
}
