//! URLs and cookies in response headers, for a service whose paths or host name differ from those that its clients use.

use http::{HeaderMap, HeaderName, HeaderValue, header};

/// Browsers reject a cookie with this name prefix, in any case, unless its `Path` is `/` (RFC 6265bis, section
/// 4.1.3.2).
const HOST_COOKIE: &str = "__Host-";

/// Puts `prefix` back into the URLs and cookie paths of a response, after a route has stripped it from a request for
/// `host`. `prefix` is like `/app`, without a trailing slash, and `host` is the authority as the client sent it.
///
/// A path that already starts with the prefix is unchanged, since the service may honor `X-Forwarded-Prefix`.
pub fn restore_prefix(headers: &mut HeaderMap, prefix: &str, host: &str) {
    if prefix.is_empty() {
        return;
    }
    let restore = |path: &str| {
        if strip_prefix(path, prefix).is_some() {
            return None;
        }
        replace_prefix(path, "", prefix)
    };
    map_urls(headers, |text| match Url::parse(text) {
        Some(url) if url.is_for(host) => {
            let origin = &text[..text.len() - url.rest.len()];
            Some(format!("{origin}{}", restore(url.rest)?))
        }
        None if text.starts_with('/') => restore(text),
        _ => None,
    });
    // A semicolon would start another attribute.
    if !prefix.contains(';') {
        // A cookie for `/app/` would not be sent to `/app` (RFC 6265, section 5.1.4).
        let path = |path: &str| Some(restore(path)?.trim_end_matches('/').to_owned());
        map_cookies(headers, |_| false, path);
    }
}

/// A URL with an authority, split without validation.
#[derive(Debug, Clone, Copy)]
pub struct Url<'a> {
    /// The scheme without its colon. It is empty in `//host/path`.
    pub scheme: &'a str,
    /// The host and port, and any user information.
    pub authority: &'a str,
    /// The path, query and fragment, which may be empty.
    pub rest: &'a str,
}

impl<'a> Url<'a> {
    /// Splits a URL. Returns `None` for a reference without an authority, such as a path (RFC 3986, section 4.1).
    pub fn parse(text: &'a str) -> Option<Url<'a>> {
        let is_scheme = |name: &&str| {
            !name.is_empty()
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        };
        let (before, after) = text.split_once("//")?;
        let scheme = if before.is_empty() { before } else { before.strip_suffix(':').filter(is_scheme)? };
        let (authority, rest) = after.split_at(after.find(['/', '?', '#']).unwrap_or(after.len()));
        Some(Url { scheme, authority, rest })
    }

    /// Whether this is an HTTP URL for `host`. A URL without a scheme may have the default port of either.
    fn is_for(&self, host: &str) -> bool {
        match self.scheme {
            "" => ["http", "https"].iter().any(|scheme| same_host(self.authority, host, scheme)),
            scheme => is_http(scheme) && same_host(self.authority, host, scheme),
        }
    }
}

/// Returns the quote to put around a host in `Forwarded`. A token gets none (RFC 7239, section 4), since some services
/// never unquote.
pub fn forwarded_quote(host: &str) -> &'static str {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if !host.is_empty() && host.bytes().all(is_token) { "" } else { "\"" }
}

/// Whether a scheme is `http` or `https`.
pub fn is_http(scheme: &str) -> bool {
    scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
}

/// Whether two authorities are equal, ignoring case and the scheme's default port.
pub fn same_host(one: &str, other: &str, scheme: &str) -> bool {
    let port = if scheme.eq_ignore_ascii_case("https") { ":443" } else { ":80" };
    one.strip_suffix(port).unwrap_or(one).eq_ignore_ascii_case(other.strip_suffix(port).unwrap_or(other))
}

/// Whether a host is the domain or one of its subdomains, ignoring case. The domain may start with a dot, as a
/// cookie's does.
pub fn is_within_domain(host: &str, domain: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let domain = domain.trim_start_matches('.').to_ascii_lowercase();
    !domain.is_empty()
        && host.strip_suffix(&domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Replaces the leading segments `from` of a path, which may have a query and a fragment. Returns `None` if the path
/// does not start with them.
pub fn replace_prefix(path: &str, from: &str, to: &str) -> Option<String> {
    let rest = strip_prefix(path, from)?;
    Some(format!("{to}/{}", rest.strip_prefix('/').unwrap_or(rest)))
}

fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
}

/// Replaces each value of a header for which `map` returns one.
pub fn map_values(headers: &mut HeaderMap, name: &HeaderName, map: impl Fn(&str) -> Option<String>) {
    let header::Entry::Occupied(mut values) = headers.entry(name) else { return };
    for value in values.iter_mut() {
        let mapped = str::from_utf8(value.as_bytes()).ok().and_then(&map);
        if let Some(Ok(mapped)) = mapped.map(|text| HeaderValue::try_from(text.into_bytes())) {
            *value = mapped;
        }
    }
}

/// Replaces each URL in `Location`, `Content-Location`, `Refresh` and `Link` for which `map` returns one.
pub fn map_urls(headers: &mut HeaderMap, map: impl Fn(&str) -> Option<String>) {
    for name in [header::LOCATION, header::CONTENT_LOCATION] {
        map_values(headers, &name, &map);
    }
    map_values(headers, &header::REFRESH, |value| {
        let at = value.to_ascii_lowercase().find("url=")? + "url=".len();
        let (before, url) = value.split_at(at);
        let bare = url.trim_matches(['\'', '"', ' ']);
        Some(format!("{before}{}", url.replacen(bare, &map(bare)?, 1)))
    });
    map_bracketed(headers, &header::LINK, map);
}

/// Replaces each `<URL>` in a header for which `map` returns one.
pub fn map_bracketed(headers: &mut HeaderMap, name: &HeaderName, map: impl Fn(&str) -> Option<String>) {
    map_values(headers, name, |value| {
        let links = value.split_inclusive('<').map(|part| {
            let mapped = part.split_once('>').and_then(|(url, rest)| Some(format!("{}>{rest}", map(url)?)));
            mapped.unwrap_or_else(|| part.to_owned())
        });
        Some(links.collect())
    });
}

/// Edits each `Set-Cookie`: removes a `Domain` that `drops_domain` selects, and replaces an absolute `Path` for which
/// `map_path` returns one. A `__Host-` cookie keeps the path `/`.
pub fn map_cookies(
    headers: &mut HeaderMap,
    drops_domain: impl Fn(&str) -> bool,
    map_path: impl Fn(&str) -> Option<String>,
) {
    map_values(headers, &header::SET_COOKIE, |cookie| {
        // The first part is the cookie's name and value, whatever it looks like; attributes follow.
        let mut parts = cookie.split(';');
        let mut mapped = parts.next()?.to_owned();
        let start = cookie.trim_start().get(..HOST_COOKIE.len());
        let is_host_cookie = start.is_some_and(|start| start.eq_ignore_ascii_case(HOST_COOKIE));
        for part in parts {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let name = name.trim();
            let value = value.trim();
            if name.eq_ignore_ascii_case("domain") && drops_domain(value) {
                continue;
            }
            let is_path = name.eq_ignore_ascii_case("path") && value.starts_with('/');
            let is_mapped = is_path && !(is_host_cookie && value == "/");
            mapped.push(';');
            if is_mapped && let Some(path) = map_path(value) {
                mapped.extend([" ", name, "=", &path]);
            } else {
                mapped.push_str(part);
            }
        }
        Some(mapped)
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_domain_contains_itself_and_its_subdomains() {
        assert!(is_within_domain("app.corp.example", "corp.example"));
        assert!(is_within_domain("app.example", ".app.example"));
        assert!(!is_within_domain("app.example", "pp.example"));
        assert!(!is_within_domain("app.example", ""));
    }

    fn restored(prefix: &str, host: &str, name: &'static str, value: &str) -> String {
        let mut headers = HeaderMap::new();
        // Not only the first value is mapped.
        for _ in 0..2 {
            headers.append(name, value.as_bytes().try_into().unwrap());
        }
        restore_prefix(&mut headers, prefix, host);
        String::from_utf8(headers.get_all(name).iter().nth(1).unwrap().as_bytes().into()).unwrap()
    }

    #[test]
    fn prefix_is_restored_in_own_urls_and_cookies() {
        for (name, value, expected) in [
            ("location", "/", "/app/"),
            ("location", "/login?next=//a#b", "/app/login?next=//a#b"),
            ("location", "/apple", "/app/apple"),
            ("location", "/\u{fc}", "/app/\u{fc}"),
            ("location", "https://SHOP.example:443/a", "https://SHOP.example:443/app/a"),
            ("location", "http://shop.example", "http://shop.example/app/"),
            ("location", "http://shop.example?a", "http://shop.example/app/?a"),
            ("location", "//shop.example/a", "//shop.example/app/a"),
            ("content-location", "/a", "/app/a"),
            ("refresh", "0; url='/a'", "0; url='/app/a'"),
            ("link", "</a>; rel=next, <//b.example/a>", "</app/a>; rel=next, <//b.example/a>"),
            ("set-cookie", "a=1; Path=/; Secure", "a=1; Path=/app; Secure"),
            ("set-cookie", "path=/;domain=shop.example;path=/a/", "path=/;domain=shop.example; path=/app/a"),
            ("set-cookie", "__Secure-a=1; Path=/", "__Secure-a=1; Path=/app"),
        ] {
            assert_eq!(restored("/app", "shop.example", name, value), expected, "{name}: {value}");
        }
        assert_eq!(
            restored("/a/b", "[::1]:8000", "location", "http://[::1]:8000/a"),
            "http://[::1]:8000/a/b/a"
        );
    }

    #[test]
    fn prefixed_relative_and_foreign_values_are_unchanged() {
        for (name, value) in [
            ("location", "/app"),
            ("location", "/app/a"),
            ("location", "/app?a"),
            ("location", "https://shop.example/app/a"),
            ("location", ""),
            ("location", "a/b"),
            ("location", "?next=/a"),
            ("location", "https://other.example/a"),
            ("location", "https://shop.example:8443/a"),
            ("location", "https://shop.example@other.example/a"),
            ("location", "//other.example/a"),
            ("location", "myapp://shop.example/a"),
            ("access-control-allow-origin", "https://shop.example"),
            ("set-cookie", "a=1"),
            ("set-cookie", "a=1; Path="),
            ("set-cookie", "a=1; Path=/app/"),
            ("set-cookie", "__Host-a=1; Path=/; Secure"),
            ("set-cookie", "__host-a=1; Path=/; Secure"),
        ] {
            assert_eq!(restored("/app", "shop.example", name, value), value, "{name}: {value}");
        }
    }

    #[test]
    fn prefix_cannot_add_or_empty_a_cookie_attribute() {
        for prefix in ["/app;Domain=example", ""] {
            assert_eq!(restored(prefix, "shop.example", "set-cookie", "a=1; Path=/"), "a=1; Path=/");
        }
    }
}
