//! Public URLs of endpoints (`proxy.public_url`), which are sent to agents for display.

use piko_units::Invalid;
use piko_wire::{EndpointKey, MAX_LABEL};
use url::{Host, Url};

use piko_policy::normal_domain;

/// A parsed `proxy.public_url`.
#[derive(Debug, Clone)]
pub struct PublicUrl {
    url: Url,
    /// The part of the host after `*.`, or `None` if all endpoints share one host.
    domain: Option<String>,
}

/// The URLs sent to an agent for one of its endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Public {
    /// A URL that reaches the endpoint directly.
    pub url: Option<String>,
    /// A URL shared by all endpoints. Clients select one with `x-piko-endpoint`.
    pub proxy: Option<String>,
}

impl PublicUrl {
    /// Parses `https://*.example.com` or `https://gateway.example.com`. Returns `None` for an empty string.
    ///
    /// # Errors
    /// Returns an error, with an example, if the URL is invalid.
    pub fn parse(text: &str) -> Result<Option<PublicUrl>, Invalid> {
        if text.is_empty() {
            return Ok(None);
        }
        let invalid = || {
            let example = "https://*.example.com or http://gateway:8000";
            Invalid::new(
                "proxy.public_url",
                format!("{text:?} is not a valid public URL; expected a value like {example}"),
            )
        };
        // `*` is not valid in a host, so strip it before parsing.
        let (plain, has_star) = match text.split_once("://*.") {
            Some((scheme, rest)) => (format!("{scheme}://{rest}"), true),
            None => (text.to_owned(), false),
        };
        let url = Url::parse(&plain).map_err(|_| invalid())?;
        let bare = url.path() == "/" && url.query().is_none() && url.fragment().is_none();
        let anonymous = url.username().is_empty() && url.password().is_none();
        if !matches!(url.scheme(), "http" | "https") || !bare || !anonymous || plain.contains('*') {
            return Err(invalid());
        }
        let domain = match (url.host(), has_star) {
            (Some(Host::Domain(domain)), true) => Some(normal_domain(domain)),
            (Some(_), false) => None,
            _ => return Err(invalid()),
        };
        Ok(Some(PublicUrl { url, domain }))
    }

    /// The URL of a custom domain, which has the same scheme and port.
    pub(crate) fn with_host(&self, host: &str) -> Option<String> {
        let mut url = self.url.clone();
        url.set_host(Some(host)).ok()?;
        Some(shown(&url))
    }

    /// Whether each endpoint has a subdomain.
    pub(crate) fn is_wildcard(&self) -> bool {
        self.domain.is_some()
    }

    /// The port, if the scheme is `https`.
    pub(crate) fn https_port(&self) -> Option<u16> {
        if self.url.scheme() == "https" { self.url.port_or_known_default() } else { None }
    }

    /// Returns the public URLs of an endpoint. `own` is the first domain of the endpoint's tenant, if it has one.
    pub fn of(&self, key: &EndpointKey, own: Option<&str>) -> Public {
        let name = key.endpoint.as_str();
        let domain = match &key.tenant {
            // Under any other domain, the name would select the default tenant's endpoint.
            Some(_) => own.map(normal_domain),
            None => self.domain.clone(),
        };
        // A name that is not a valid DNS label can only be selected by header.
        let is_label = name.len() <= MAX_LABEL
            && !name.starts_with('-')
            && !name.ends_with('-')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        // Browsers and curl resolve subdomains of localhost (RFC 6761, section 6.3), but most programs do not.
        let local = (domain.as_deref() == Some("localhost")).then(|| shown(&self.url));
        if let Some(domain) = domain
            && is_label
        {
            let mut url = self.url.clone();
            if url.set_host(Some(&format!("{name}.{domain}"))).is_ok() {
                return Public { url: Some(shown(&url)), proxy: local };
            }
        }
        // With a wildcard URL, no single host is known to reach this port.
        let proxy = self.domain.is_none().then(|| shown(&self.url));
        Public { url: None, proxy: proxy.or(local) }
    }
}

fn shown(url: &Url) -> String {
    url.as_str().trim_end_matches('/').to_owned()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn public_urls(public: &str, endpoint: &str, own: Option<&str>) -> (Option<String>, Option<String>) {
        let key = EndpointKey::within(None, endpoint).unwrap();
        let Public { url, proxy } = PublicUrl::parse(public).unwrap().unwrap().of(&key, own);
        (url, proxy)
    }

    #[test]
    fn an_endpoint_has_a_url_where_its_name_is_a_label() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(
            public_urls("https://*.example.com", "shop", None),
            (some("https://shop.example.com"), None)
        );
        assert_eq!(
            public_urls("http://*.localhost:8000/", "a-1", None),
            (some("http://a-1.localhost:8000"), some("http://localhost:8000"))
        );
        assert_eq!(public_urls("https://*.example.com", "a.b", None), (None, None));
        assert_eq!(public_urls("https://*.example.com", "*.s3", None), (None, None));
        assert_eq!(public_urls("http://gateway:8000", "shop", None), (None, some("http://gateway:8000")));
    }

    #[test]
    fn tenant_endpoint_uses_only_the_tenant_domain() {
        let some = |text: &str| Some(text.to_owned());
        let own = Some("acme.example.com");
        assert_eq!(
            public_urls("https://*.example.com:444", "acme/shop", own),
            (some("https://shop.acme.example.com:444"), None)
        );
        assert_eq!(public_urls("https://*.example.com", "acme/shop", None), (None, None));
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for invalid in [
            "example.com",
            "ftp://x",
            "https://*",
            "https://a.*.com",
            "https://x/path",
            "https://u@x",
            "http://*.1.2.3.4",
        ] {
            assert!(PublicUrl::parse(invalid).is_err(), "{invalid}");
        }
        assert!(PublicUrl::parse("").unwrap().is_none());
    }
}
