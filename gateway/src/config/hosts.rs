//! Host names of custom domains, in the configuration, in tokens and in agents' requests.

use idna::AsciiDenyList;

/// Maximum lengths of a name and of a label (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// Converts a host name or `*.name` to lowercase ASCII (IDNA, UTS #46) without a trailing dot.
///
/// # Errors
/// Returns a message with examples for anything else, such as a URL, a port or an IP address.
pub fn parse_host(text: &str) -> Result<String, String> {
    let (star, name) = text.strip_prefix("*.").map_or(("", text), |name| ("*.", name));
    let is_label = |label: &str| {
        (1..=MAX_LABEL).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    // Most names need no conversion. A character has at most four bytes, so longer input is not worth one.
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-'));
    let ascii = match name.len() {
        _ if is_plain && !name.contains("xn--") => Some(name.into()),
        length if length > 4 * MAX_NAME => None,
        _ => idna::domain_to_ascii_cow(name.as_bytes(), AsciiDenyList::URL).ok(),
    };
    if let Some(ascii) = ascii {
        let name = ascii.strip_suffix('.').unwrap_or(&ascii);
        let is_address = name.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_ok());
        if star.len() + name.len() <= MAX_NAME && name.split('.').all(is_label) && !is_address {
            return Ok(format!("{star}{name}"));
        }
    }
    if text.parse::<std::net::IpAddr>().is_ok() {
        return Err(format!(
            "{text} is an IP address, not a host name; see \"Without a domain\" in docs/guides/http.md"
        ));
    }
    let shown: String = text.chars().take(MAX_NAME).collect();
    Err(format!(
        "{shown:?} is not a valid host name; expected a value like shop.example.org or *.example.org"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_normalized() {
        assert_eq!(parse_host("Shop.Example.org.").as_deref(), Ok("shop.example.org"));
        assert_eq!(parse_host("*.Bücher.example").as_deref(), Ok("*.xn--bcher-kva.example"));
    }

    #[test]
    fn invalid_hosts_are_rejected() {
        let long = "a".repeat(64);
        for text in
            ["", "*", "*.", "a.*.b", "a..b", "a b", "a.b:80", "https://a.b", "10.0.0.1", long.as_str()]
        {
            assert!(parse_host(text).is_err(), "{text}");
        }
    }
}
