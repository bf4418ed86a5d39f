//! The public URL of an endpoint, as reported by the node (`proxy.public_url`).

use piko_units::text::is_control;

use crate::config::ServerUrl;

/// The maximum length of a URL in bytes. It leaves room for a 253-byte host name plus scheme, port and path.
const MAX_URL: usize = 512;

/// The URLs at which clients reach an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Public {
    /// A URL that selects the endpoint by itself.
    pub url: Option<String>,
    /// A URL that also needs the endpoint ID in `x-piko-endpoint`.
    pub proxy: Option<String>,
    /// The public TCP or UDP port, as `HOST:PORT`. The host is empty if the node does not know its name.
    pub address: Option<String>,
    /// The host names that the node granted.
    pub hosts: Vec<String>,
    /// Why the node did not grant the listener's hosts or port.
    pub refused: Option<String>,
    /// Why an HTTP endpoint has no `url`, or why an endpoint of another protocol has no `proxy`. Nodes up to 0.4.0 give
    /// no reason.
    pub no_url: Option<String>,
    /// Whether the node authenticates the endpoint's clients.
    pub needs_credentials: bool,
}

impl Public {
    /// Validates the node's values. They are printed to a terminal, so anything but an HTTP(S) URL is dropped.
    pub(crate) fn from_node(url: Option<&str>, proxy: Option<&str>) -> Public {
        let checked = |text: &str| {
            if text.len() > MAX_URL {
                return None;
            }
            let url: ServerUrl = text.parse().ok()?;
            let is_web = matches!(url.scheme(), "http" | "https");
            is_web.then(|| url.to_string().trim_end_matches('/').to_owned())
        };
        Public { url: url.and_then(checked), proxy: proxy.and_then(checked), ..Public::default() }
    }

    /// Whether clients have a URL, a host or a port for the endpoint. If so, [`Public::no_url`] is no problem to report.
    pub(crate) fn has_address(&self) -> bool {
        self.url.is_some() || self.address.is_some() || !self.hosts.is_empty()
    }

    /// Adds the hosts and the port that the node granted.
    pub(crate) fn with_grants(self, hosts: &[String], port: Option<u16>, address: Option<&str>) -> Public {
        let address = address.map(printable).or_else(|| port.map(|port| format!(":{port}")));
        Public { address, hosts: hosts.iter().map(|host| printable(host)).collect(), ..self }
    }
}

/// Makes a node's text safe for a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !is_control(*c)).take(MAX_URL).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_urls_are_accepted() {
        let parse = |text: &str| Public::from_node(Some(text), None).url;
        assert_eq!(parse("https://a.example.com/"), Some("https://a.example.com".into()));
        // Parsing drops or encodes terminal escape sequences.
        assert!(parse("https://a.example.com/\u{1b}[2J").is_none_or(|url| !url.contains('\u{1b}')));
        for invalid in ["javascript:alert(1)", "words", "", &format!("http://a/{}", "x".repeat(MAX_URL))] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
