//! Parsers and prompts for the settings.

use std::io::{IsTerminal as _, Write as _};

use anyhow::bail;
use piko_wire::EndpointId;
use url::{Host, Url};

use super::site::AGENT_LABEL;

/// Invalid replies after which a prompt gives up.
const MAX_ATTEMPTS: usize = 5;

/// Returns the flag's value, or prompts for it on a terminal.
pub(super) fn or_prompt(
    value: Option<String>,
    flag: &str,
    prompt: &str,
    parse: fn(&str) -> Result<String, String>,
) -> anyhow::Result<String> {
    if let Some(value) = value {
        return Ok(value);
    }
    let stdin = std::io::stdin();
    let mut stderr = std::io::stderr();
    if !stdin.is_terminal() {
        bail!("{flag} is required when standard input is not a terminal");
    }
    for _ in 0..MAX_ATTEMPTS {
        write!(stderr, "{prompt}: ")?;
        let mut line = String::new();
        if stdin.read_line(&mut line)? == 0 {
            break;
        }
        match parse(line.trim()) {
            Ok(value) => return Ok(value),
            Err(message) => writeln!(stderr, "{message}")?,
        }
    }
    bail!("no valid value was entered: use {flag}")
}

/// Whether `text` is a label of a host name (RFC 1123, section 2.1), in lowercase.
fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}

/// Parses a domain into lowercase ASCII.
pub(super) fn domain(text: &str) -> Result<String, String> {
    match Host::parse(text.strip_suffix('.').unwrap_or(text)) {
        Ok(Host::Domain(name)) if name.contains('.') && name.split('.').all(is_label) => Ok(name),
        _ => Err("expected a domain like example.com, without a scheme, port or wildcard".to_owned()),
    }
}

pub(super) fn email(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._+-='".contains(&byte);
    let parts = text.split_once('@').filter(|(user, _)| !user.is_empty() && user.bytes().all(is_allowed));
    let address = parts.and_then(|(user, host)| Some(format!("{user}@{}", domain(host).ok()?)));
    address.ok_or_else(|| "expected an address like ops@example.com".to_owned())
}

/// Parses the name of an endpoint that can have a subdomain.
pub(super) fn endpoint(text: &str) -> Result<EndpointId, String> {
    if text == AGENT_LABEL {
        return Err("agents connect under this name: choose another".to_owned());
    }
    match text.parse() {
        Ok(endpoint) if is_label(text) => Ok(endpoint),
        _ => Err("expected lowercase letters, digits and hyphens, like my-app".to_owned()),
    }
}

pub(super) fn directory(text: &str) -> Result<String, String> {
    match Url::parse(text) {
        Ok(url) if url.scheme() == "https" => Ok(url.into()),
        _ => Err("expected a URL like https://ca.example.com/directory".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domains_are_normalized_or_rejected() {
        assert_eq!(domain("Example.COM.").as_deref(), Ok("example.com"));
        assert_eq!(domain("bücher.example").as_deref(), Ok("xn--bcher-kva.example"));
        for bad in ["", "com", "https://a.com", "*.a.com", "a.com:443", "192.0.2.1", "a..com", "a;b.com"] {
            assert!(domain(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_addresses_and_endpoints_are_rejected() {
        assert_eq!(email("a+b@Example.com").as_deref(), Ok("a+b@example.com"));
        for bad in ["a", "@example.com", "a b@example.com", "a@b@example.com"] {
            assert!(email(bad).is_err(), "{bad}");
        }
        for bad in ["agents", "*.app", "my_app", "-app"] {
            assert!(endpoint(bad).is_err(), "{bad}");
        }
    }
}
