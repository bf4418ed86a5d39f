//! Forward proxy selection, from the configuration or from environment variables as curl and Go read them.

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use piko_net::tls::LiveClientTls;
use tracing::{info, warn};

use super::proxy::Proxy;
use crate::config::{ConnectConfig, PROXY_SCHEMES, PROXY_URL_FORMS, ServerUrl, is_loopback};
use crate::error::AgentError;

/// The proxy that the environment selects.
enum ProxyChoice {
    Direct,
    /// The proxy, and the variable that names it.
    Through(Intercept, &'static str),
    /// This variable is not a supported proxy URL.
    Invalid(&'static str),
}

/// Selects the proxy for the cluster. A proxy from the environment is logged, without its password.
pub(crate) fn proxy(connect: &ConnectConfig, url: &ServerUrl) -> Result<Option<Proxy>, AgentError> {
    if let Some(configured) = connect.parsed_proxy_url().map_err(AgentError::Config)? {
        return intercept(&configured.uri().to_string(), "", url)
            .map(|found| build(&found, connect))
            .transpose();
    }
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    match from_env(url, variable) {
        ProxyChoice::Direct => Ok(None),
        ProxyChoice::Through(found, name) => {
            info!(proxy = %found.uri(), "connecting through the proxy in {name}");
            build(&found, connect).map(Some)
        }
        ProxyChoice::Invalid(name) => {
            warn!("{name} is not a valid proxy URL, connecting directly; expected {PROXY_URL_FORMS}");
            Ok(None)
        }
    }
}

/// Builds a proxy from a URL with a supported scheme.
fn build(found: &Intercept, connect: &ConnectConfig) -> Result<Proxy, AgentError> {
    let address = found.uri().clone();
    let authorization = found.basic_auth().cloned();
    Ok(match address.scheme_str() {
        Some("http") => Proxy::http(address, authorization),
        Some("https") => Proxy::https(address, authorization, LiveClientTls::for_proxy(&connect.tls)?),
        _ => {
            let user = found.raw_auth().map(|(user, password)| (user.to_owned(), password.to_owned()));
            Proxy::socks5(address, user)
        }
    })
}

/// Selects the proxy for `url` from the environment. `variable` returns the value of a variable that is set and not
/// empty.
fn from_env(url: &ServerUrl, variable: impl Fn(&str) -> Option<String>) -> ProxyChoice {
    let names = match url.scheme() {
        "https" => ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"],
        _ => ["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"],
    };
    let Some((name, value)) = names.into_iter().find_map(|name| Some((name, variable(name)?))) else {
        return ProxyChoice::Direct;
    };
    // A proxy cannot reach this machine's loopback address.
    if is_loopback(url.host()) {
        return ProxyChoice::Direct;
    }
    let no_proxy = variable("NO_PROXY").or_else(|| variable("no_proxy")).unwrap_or_default();
    let Some(no_proxy) = exceptions(&no_proxy, url) else { return ProxyChoice::Direct };

    // Without exceptions, only an invalid URL fails to match.
    if intercept(&value, "", url).is_none() {
        return ProxyChoice::Invalid(name);
    }
    match intercept(&value, &no_proxy, url) {
        Some(found) => ProxyChoice::Through(found, name),
        None => ProxyChoice::Direct,
    }
}

/// Converts `NO_PROXY` to the matcher's format of names, addresses and CIDRs, dropping entries for other ports. Returns
/// `None` if it excludes every host.
fn exceptions(no_proxy: &str, url: &ServerUrl) -> Option<String> {
    let port = url.port();
    let mut all = Vec::new();
    for entry in no_proxy.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !entry.is_empty()) {
        if entry == "*" {
            return None;
        }
        let entry = entry.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(entry);
        let (host, number) = match entry.rsplit_once(':') {
            // A bare IPv6 address has colons and no port.
            Some((host, number)) if !host.contains(':') || host.ends_with(']') => (host, Some(number)),
            _ => (entry, None),
        };
        if number.is_none_or(|number| number.parse() == Ok(port)) {
            all.push(host.trim_matches(['[', ']']));
        }
    }
    Some(all.join(","))
}

/// Parses a proxy URL. Returns `None` if `no_proxy` matches the destination or the scheme is unsupported.
fn intercept(proxy: &str, no_proxy: &str, url: &ServerUrl) -> Option<Intercept> {
    let found = Matcher::builder().all(proxy).no(no_proxy).build_lossy().intercept(url.uri())?;
    found.uri().scheme_str().is_some_and(|scheme| PROXY_SCHEMES.contains(&scheme)).then_some(found)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Describes the proxy selected for a URL with these variables set.
    fn choice(url: &str, variables: &[(&str, &str)]) -> String {
        let variable = |name: &str| {
            let set = variables.iter().find(|(known, _)| *known == name);
            set.map(|(_, value)| value.to_string()).filter(|value| !value.is_empty())
        };
        match from_env(&url.parse().unwrap(), variable) {
            ProxyChoice::Direct => "direct".into(),
            ProxyChoice::Through(found, name) => format!("{name} {}", found.uri()),
            ProxyChoice::Invalid(name) => format!("{name} invalid"),
        }
    }

    #[test]
    fn scheme_variable_wins_in_upper_or_lower_case() {
        let all = [
            ("HTTPS_PROXY", "http://secure:1"),
            ("http_proxy", "plain:2"),
            ("all_proxy", "http://user:hunter2@any:3"),
        ];
        assert_eq!(choice("https://piko.example", &all), "HTTPS_PROXY http://secure:1/");
        assert_eq!(choice("http://piko.example:8001/prefix", &all), "http_proxy http://plain:2/");
        assert_eq!(choice("https://piko.example", &all[1..]), "all_proxy http://any:3/", "and no password");
        assert_eq!(choice("https://piko.example", &[("HTTPS_PROXY", ""), all[2]]), "all_proxy http://any:3/");
        assert_eq!(choice("https://piko.example", &[("HTTP_PROXY", "http://plain:2")]), "direct");
        for loopback in ["http://localhost:8001", "http://127.0.0.1", "https://[::1]:8001"] {
            assert_eq!(choice(loopback, &all), "direct");
        }
    }

    #[test]
    fn no_proxy_names_hosts_networks_and_ports() {
        let with = |no_proxy: &str, url: &str| {
            let variables = [("ALL_PROXY", "http://any:3"), ("no_proxy", no_proxy)];
            choice(url, &variables) == "direct"
        };
        for (no_proxy, url) in [
            ("*", "https://10.1.2.3"),
            ("other, *", "https://piko.example"),
            ("piko.example", "https://piko.example"),
            ("example", "https://piko.example"),
            (".example", "https://piko.example"),
            ("*.example", "https://piko.example"),
            ("other piko.example:8001", "https://piko.example:8001"),
            ("piko.example:443", "https://piko.example"),
            ("10.0.0.0/8", "http://10.1.2.3:8001"),
            ("10.1.2.3:8001", "http://10.1.2.3:8001"),
            ("fd00::/8", "http://[fd00::1]:8001"),
            ("[fd00::1]:8001", "http://[fd00::1]:8001"),
        ] {
            assert!(with(no_proxy, url), "{no_proxy} {url}");
        }
        for (no_proxy, url) in [
            ("", "https://piko.example"),
            ("ko.example", "https://piko.example"),
            ("piko.example:8002", "https://piko.example:8001"),
            ("10.0.0.0/8", "http://11.1.2.3:8001"),
            ("fd00::1", "http://[fd00::2]:8001"),
        ] {
            assert!(!with(no_proxy, url), "{no_proxy} {url}");
        }
    }

    #[test]
    fn all_four_proxy_schemes_are_supported() {
        for value in
            ["http://any:1", "https://user:hunter2@any:1", "socks5://any:1", "socks5h://user:hunter2@any:1"]
        {
            let shown = value.replace("user:hunter2@", "");
            assert_eq!(
                choice("https://piko.example", &[("ALL_PROXY", value)]),
                format!("ALL_PROXY {shown}/")
            );
            let connect = ConnectConfig { proxy_url: value.to_owned().into(), ..ConnectConfig::default() };
            let proxy = proxy(&connect, &"https://piko.example".parse().unwrap()).unwrap().unwrap();
            assert!(!format!("{proxy:?}").contains("hunter2"), "{proxy:?}");
        }
    }

    #[test]
    fn unsupported_proxy_is_reported() {
        for value in ["socks4://any:1", "ftp://any", "http://"] {
            assert_eq!(
                choice("https://piko.example", &[("HTTPS_PROXY", value)]),
                "HTTPS_PROXY invalid",
                "{value}"
            );
        }
    }
}
