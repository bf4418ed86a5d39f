//! The public URL of an endpoint, as reported by the node (`proxy.public_url`).

use crate::config::ServerUrl;

/// Maximum URL length in bytes: room for a 253-byte host name plus scheme, port and path.
const MAX_URL: usize = 512;

/// The URLs at which clients reach an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Public {
    /// A URL that selects the endpoint by itself.
    pub url: Option<String>,
    /// A URL that also needs the endpoint ID in `x-piko-endpoint`.
    pub proxy: Option<String>,
}

impl Public {
    /// Validates the node's values. They are printed to a terminal, so anything but an HTTP(S) URL is dropped.
    pub(crate) fn from_node(url: Option<&str>, proxy: Option<&str>) -> Public {
        let checked = |text: &str| {
            let url: ServerUrl = text.parse().ok().filter(|_| text.len() <= MAX_URL)?;
            let is_web = matches!(url.scheme(), "http" | "https");
            is_web.then(|| url.to_string().trim_end_matches('/').to_owned())
        };
        Public { url: url.and_then(checked), proxy: proxy.and_then(checked) }
    }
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
