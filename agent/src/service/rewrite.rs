//! Request and response rewriting for a service with a different host name than its clients use, or under a path
//! prefix.

use std::net::IpAddr;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use piko_service::client::request::ServiceRequest;
use piko_wire::failure::AgentFailure;
use piko_wire::path::{has_parent_segment, strip_prefix};
use piko_wire::rewrite::{
    Url, forwarded_quote, is_http, is_within_domain, map_bracketed, map_cookies, map_urls, map_values,
    replace_prefix, same_host,
};

/// The target of a WebDAV MOVE or COPY (RFC 4918, section 10.3).
const DESTINATION: HeaderName = HeaderName::from_static("destination");
/// WebDAV's conditions, which may name their resources (RFC 4918, section 10.4).
const IF: HeaderName = HeaderName::from_static("if");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
/// Less common ways in which load balancers state the public origin. Rack, for one, prefers them to the usual ones.
const FORWARDED_ALIASES: [&str; 4] =
    ["x-forwarded-scheme", "x-forwarded-ssl", "x-forwarded-protocol", "x-forwarded-server"];
/// The public origin, for a service whose `Host` is rewritten.
const ORIGINAL_HOST: HeaderName = HeaderName::from_static("x-original-host");
const ORIGINAL_PROTO: HeaderName = HeaderName::from_static("x-original-proto");

/// How requests are rewritten for a listener's service: host and path.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestRewriter {
    /// The service's name in `Host`, where it differs from the client's.
    pub(crate) host: Option<Authority>,
    /// The address that the agent connects to.
    pub(crate) addr: Option<Authority>,
    /// The path prefix: empty, or like `/a/b`.
    pub(crate) prefix: String,
    /// The route's path, if it is removed before `prefix` is added. Otherwise this is empty.
    pub(crate) stripped: String,
    /// The service's scheme: `http` or `https`.
    pub(crate) scheme: &'static str,
    /// Whether to map the service's URLs in response headers back to the public origin.
    pub(crate) rewrite_responses: bool,
}

/// The mapping of the service's URLs in response headers back to the public origin.
#[derive(Debug)]
pub(crate) struct ResponseRewriter {
    client: Origin,
    /// What the service was sent in `Host`.
    service: Origin,
    addr: Option<Authority>,
    prefix: String,
    stripped: String,
}

/// A scheme and an authority.
#[derive(Debug, Clone)]
struct Origin {
    scheme: &'static str,
    authority: String,
}

impl Origin {
    /// Returns the origin in the client's address bar. `addressed` is the request's `Host`.
    fn public(headers: &HeaderMap, addressed: &str) -> Origin {
        let first = |name| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
        let https = first(FORWARDED_PROTO).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
        // A trusted load balancer may have replaced `Host`. If it has not, `Host` is more likely to have the port.
        let forwarded = first(FORWARDED_HOST).filter(|forwarded| {
            !split_port(forwarded).0.eq_ignore_ascii_case(split_port(addressed).0)
                && !forwarded.contains('@')
                && forwarded.parse::<Authority>().is_ok()
        });
        Origin {
            scheme: if https { "https" } else { "http" },
            authority: forwarded.unwrap_or(addressed).to_owned(),
        }
    }
}

impl RequestRewriter {
    /// Returns the same rules for a service at another address.
    pub(crate) fn at(&self, addr: &Authority) -> RequestRewriter {
        let host = if self.host == self.addr { Some(addr) } else { self.host.as_ref() };
        RequestRewriter { host: host.cloned(), addr: Some(addr.clone()), ..self.clone() }
    }

    /// Rewrites a request for the service. If `Host` changes, so does every header from which a service derives its own
    /// origin, and so do `Origin` and `Referer` if they name the public one. Those of other sites stay as they are, so the
    /// service's CSRF check works as it would without a tunnel.
    ///
    /// # Errors
    /// Fails if the path escapes the prefix.
    pub(crate) fn apply(
        &self,
        head: &mut ServiceRequest,
    ) -> Result<Option<Box<ResponseRewriter>>, AgentFailure> {
        // `Destination` has no defined meaning for other methods, so it is left alone.
        let has_destination = matches!(head.method.as_str(), "COPY" | "MOVE");
        if has_destination {
            self.rewrite_destination(head)?;
        }
        // A service that writes its own public URLs may know the route's path, and expect it in `If`.
        let keeps_if = !self.stripped.is_empty() && !self.rewrite_responses && !has_destination;
        if !keeps_if && (self.host.is_some() || self.prefix != self.stripped) && head.headers.contains_key(IF)
        {
            self.rewrite_if_header(head);
        }
        if !self.stripped.is_empty() {
            head.path = self.strip(&head.path)?;
            if let Ok(value) = HeaderValue::from_bytes(self.stripped.as_bytes()) {
                head.headers.insert(FORWARDED_PREFIX, value);
            }
        }

        if self.host.is_none() && self.prefix.is_empty() && !self.rewrite_responses {
            return Ok(None);
        }
        let addressed = head.host().unwrap_or_default().to_owned();
        let client = Origin::public(&head.headers, &addressed);
        if let Some(path) = with_prefix(&self.prefix, &head.path)? {
            head.path = path;
        }
        let mut service = Origin { scheme: self.scheme, authority: addressed };
        if let Some(host) = &self.host {
            service.authority = host.to_string();
            rewrite_origin(&mut head.headers, &header::ORIGIN, &client, &service, "");
            rewrite_origin(&mut head.headers, &header::REFERER, &client, &service, &self.prefix);
            rewrite_forwarded(&mut head.headers, &client, &service);
            head.set_host(host.clone());
        }

        if !self.rewrite_responses {
            return Ok(None);
        }
        // The rewriter is boxed because it is rare, and would otherwise enlarge every request's future.
        Ok(Some(Box::new(ResponseRewriter {
            client,
            service,
            addr: self.addr.clone(),
            prefix: self.prefix.clone(),
            stripped: self.stripped.clone(),
        })))
    }

    /// Maps the resources that a WebDAV `If` header names from the public origin to the one that the service sees.
    fn rewrite_if_header(&self, head: &mut ServiceRequest) {
        let addressed = head.host().unwrap_or_default().to_owned();
        let client = Origin::public(&head.headers, &addressed);
        map_bracketed(&mut head.headers, &IF, |url| self.service_url(url, &addressed, &client).ok()?);
    }

    /// Removes the route's path.
    fn strip(&self, path: &PathAndQuery) -> Result<PathAndQuery, AgentFailure> {
        let rest = strip_prefix(path.path(), &self.stripped).ok_or(AgentFailure::PathOutside)?;
        let rest = if rest.is_empty() { "/" } else { rest };
        let target = path.query().map_or_else(|| rest.to_owned(), |query| format!("{rest}?{query}"));
        PathAndQuery::try_from(target).map_err(|_| AgentFailure::PathOutside)
    }

    /// Moves a WebDAV `Destination` from the public origin to the one that the service sees. Apache and NGINX reject an
    /// `https://` destination on a plain HTTP request, and Apache a bare path.
    fn rewrite_destination(&self, head: &mut ServiceRequest) -> Result<(), AgentFailure> {
        let Some(named) = head.headers.get(DESTINATION) else { return Ok(()) };
        let named = str::from_utf8(named.as_bytes()).unwrap_or_default();
        let addressed = head.host().unwrap_or_default();
        let client = Origin::public(&head.headers, addressed);
        let Some(mapped) = self.service_url(named, addressed, &client)? else {
            // A destination outside the public origin may name the service directly, and so escape the prefix.
            return if self.prefix.is_empty() { Ok(()) } else { Err(AgentFailure::PathOutside) };
        };
        if let Some(url) = Url::parse(&mapped)
            && client.scheme != self.scheme
        {
            // Radicale compares the destination's port with this one.
            let port = split_port(url.authority).1.unwrap_or(default_port(self.scheme));
            head.headers.insert(FORWARDED_PORT, port.into());
        }
        let mapped = HeaderValue::try_from(mapped.into_bytes()).map_err(|_| AgentFailure::PathOutside)?;
        head.headers.insert(DESTINATION, mapped);
        Ok(())
    }

    /// Maps a public URL or an absolute path to the form in which the service knows it. Returns `None` if `named` is
    /// anything else.
    fn service_url(
        &self,
        named: &str,
        addressed: &str,
        client: &Origin,
    ) -> Result<Option<String>, AgentFailure> {
        let is_public = |authority: &str, scheme: &str| {
            same_host(authority, addressed, scheme) || same_host(authority, &client.authority, scheme)
        };
        let url = Url::parse(named);
        let path = match url {
            Some(url) if !is_public(url.authority, url.scheme) => return Ok(None),
            Some(url) if url.rest.is_empty() => "/",
            Some(url) => url.rest,
            None if named.starts_with('/') => named,
            None => return Ok(None),
        };
        let Ok(path) = PathAndQuery::try_from(path) else { return Ok(None) };

        let path = if self.stripped.is_empty() { path } else { self.strip(&path)? };
        let path = with_prefix(&self.prefix, &path)?.unwrap_or(path);
        let host = self.host.as_ref().map_or(addressed, Authority::as_str);
        Ok(Some(url.map_or_else(|| path.to_string(), |_| format!("{}://{host}{path}", self.scheme))))
    }
}

/// Prepends the prefix to a path. Returns `None` to leave it unchanged.
fn with_prefix(prefix: &str, path: &PathAndQuery) -> Result<Option<PathAndQuery>, AgentFailure> {
    // `*` addresses the whole server (RFC 9110, section 7.1) and takes no prefix.
    if prefix.is_empty() || path.as_str() == "*" {
        return Ok(None);
    }
    if has_parent_segment(path.path()) {
        return Err(AgentFailure::PathOutside);
    }
    PathAndQuery::try_from(format!("{prefix}{path}")).map(Some).map_err(|_| AgentFailure::PathOutside)
}

/// Replaces the public origin in a header with the service's.
fn rewrite_origin(
    headers: &mut HeaderMap,
    name: &HeaderName,
    client: &Origin,
    service: &Origin,
    prefix: &str,
) {
    let Some(value) = headers.get(name).and_then(|value| value.to_str().ok()) else { return };
    let Some(Url { scheme, authority, rest: path }) = Url::parse(value) else { return };
    // An `http` page is another site to an `https` one. The reverse is a load balancer that does not state the scheme.
    let own_scheme = scheme.eq_ignore_ascii_case(client.scheme) || scheme.eq_ignore_ascii_case("https");
    if !own_scheme || !same_host(authority, &client.authority, scheme) {
        return;
    }
    let rewritten = format!("{}://{}{prefix}{path}", service.scheme, service.authority);
    if let Ok(value) = HeaderValue::try_from(rewritten.into_bytes()) {
        headers.insert(name, value);
    }
}

/// Points the request's existing forwarding headers at the service's origin. Client address headers are unchanged.
fn rewrite_forwarded(headers: &mut HeaderMap, client: &Origin, service: &Origin) {
    let port = split_port(&service.authority).1.unwrap_or(default_port(service.scheme));
    replace_if_present(headers, FORWARDED_HOST, &service.authority);
    replace_if_present(headers, FORWARDED_PROTO, service.scheme);
    replace_if_present(headers, FORWARDED_PORT, &port.to_string());
    replace(headers, ORIGINAL_HOST, &client.authority);
    replace(headers, ORIGINAL_PROTO, client.scheme);
    for name in FORWARDED_ALIASES {
        headers.remove(name);
    }

    let quote = forwarded_quote(&service.authority);
    map_values(headers, &header::FORWARDED, |value| {
        // Splitting at every separator is safe, since no valid host or scheme has one inside its quotes (RFC 7239,
        // section 4).
        let pairs = value.split_inclusive([',', ';']).map(|pair| {
            let name = pair.split('=').next().unwrap_or_default();
            let separator = &pair[pair.trim_end_matches([',', ';']).len()..];
            match name.trim().to_ascii_lowercase().as_str() {
                "host" => format!("{name}={quote}{}{quote}{separator}", service.authority),
                "proto" => format!("{name}={}{separator}", service.scheme),
                _ => pair.to_owned(),
            }
        });
        Some(pairs.collect())
    });
}

/// Sets a header. If `value` is not a valid header value, the header is removed.
fn replace(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    headers.remove(&name);
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.insert(name, value);
    }
}

fn replace_if_present(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if headers.contains_key(&name) {
        replace(headers, name, value);
    }
}

/// Returns the host of an authority, and its port if it has one.
fn split_port(authority: &str) -> (&str, Option<u16>) {
    let split = authority.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    split.unwrap_or((authority, None))
}

fn default_port(scheme: &str) -> u16 {
    if scheme.eq_ignore_ascii_case("https") { 443 } else { 80 }
}

/// Whether a host is one that servers name themselves by: `localhost`, or a loopback or wildcard address.
fn is_local(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

impl ResponseRewriter {
    /// Rewrites the URLs and cookies in a response head. Those of other hosts are unchanged.
    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        map_urls(headers, |url| self.url(url));
        map_values(headers, &header::ACCESS_CONTROL_ALLOW_ORIGIN, |value| {
            if value.contains("://") { self.url(value) } else { None }
        });
        // A cookie for the service's host, or a parent domain, becomes host-only.
        let is_own =
            |domain: &str| is_local(domain) || self.own_hosts().any(|host| is_within_domain(host, domain));
        map_cookies(headers, is_own, |path| match self.path(path)? {
            // A cookie for `/api/` would not be sent to `/api` (RFC 6265, section 5.1.4).
            path if !self.stripped.is_empty() => Some(path.trim_end_matches('/').to_owned()),
            path => (!self.prefix.is_empty()).then_some(path),
        });
    }

    /// Returns the hosts by which the service may name itself, other than [`is_local`] ones.
    fn own_hosts(&self) -> impl Iterator<Item = &str> {
        std::iter::once(split_port(&self.service.authority).0).chain(self.addr.as_ref().map(Authority::host))
    }

    /// Whether an authority is the service's: what it was sent in `Host`, or any of its hosts with the port it listens on.
    fn is_own(&self, authority: &str, scheme: &str) -> bool {
        let (host, port) = split_port(authority);
        let own_port =
            self.addr.as_ref().map(|addr| addr.port_u16().unwrap_or(default_port(self.service.scheme)));
        same_host(authority, &self.service.authority, scheme)
            || own_port == Some(port.unwrap_or(default_port(scheme))) && self.is_own_host(host)
    }

    fn is_own_host(&self, host: &str) -> bool {
        is_local(host) || self.own_hosts().any(|own| own.eq_ignore_ascii_case(host))
    }

    /// Returns the public authority of another port of the service's host, if the client has used a `PORT--NAME` host.
    fn port_host(&self, authority: &str) -> Option<String> {
        let (host, port) = split_port(authority);
        let (requested, name) = self.client.authority.split_once("--")?;
        let is_sibling = self.addr.as_ref()?.port()?.as_str() == requested && self.is_own_host(host);
        is_sibling.then(|| format!("{}--{name}", port.unwrap_or(default_port("http"))))
    }

    /// Maps a URL or an absolute path. Returns `None` if it belongs to another host or needs no mapping.
    fn url(&self, url: &str) -> Option<String> {
        let Some(Url { scheme, authority, rest: path }) = Url::parse(url) else {
            return if url.starts_with('/') { self.path(url) } else { None };
        };
        let named = if scheme.is_empty() { self.service.scheme } else { scheme };
        let https = named.eq_ignore_ascii_case("https");
        if !is_http(named) {
            return None;
        }
        let public = if self.is_own(authority, named) {
            self.client.authority.clone()
        } else if https {
            return None;
        } else {
            self.port_host(authority)?
        };
        let path = if path.is_empty() { String::new() } else { self.path(path)? };
        let scheme = match scheme {
            "" => String::new(),
            // A redirect from HTTP to HTTPS would loop if its scheme were mapped back.
            _ if https && self.service.scheme != "https" => "https:".to_owned(),
            _ => format!("{}:", self.client.scheme),
        };
        Some(format!("{scheme}//{public}{path}"))
    }

    /// Replaces the prefix of a path with the route's. Returns `None` if the path is outside the prefix.
    fn path(&self, path: &str) -> Option<String> {
        replace_prefix(path, &self.prefix, &self.stripped)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::Request;
    use piko_service::client::request::StreamState;

    use super::*;

    fn rewriter(host: Option<&'static str>, prefix: &str) -> RequestRewriter {
        let host = host.map(Authority::from_static);
        let addr = Some(Authority::from_static("web:8888"));
        RequestRewriter {
            host,
            addr,
            prefix: prefix.into(),
            stripped: String::new(),
            scheme: "http",
            rewrite_responses: true,
        }
    }

    fn head(path: &str, headers: &[(&str, &str)]) -> ServiceRequest {
        let request = Request::builder().uri(format!("http://shop.example{path}"));
        let request = headers.iter().fold(request, |r, (name, value)| r.header(*name, *value));
        ServiceRequest::parse(request.body(()).unwrap().into_parts().0, StreamState::Ended).unwrap()
    }

    fn cookie(responses: &ResponseRewriter, value: &str) -> HeaderValue {
        let mut headers = HeaderMap::from_iter([(header::SET_COOKIE, value.parse().unwrap())]);
        responses.apply(&mut headers);
        headers[header::SET_COOKIE].clone()
    }

    fn written(rewriter: &RequestRewriter, mut request: ServiceRequest) -> http::Request<()> {
        rewriter.apply(&mut request).unwrap();
        request.in_process(())
    }

    #[test]
    fn request_gets_the_service_host_and_prefix() {
        let request = written(&rewriter(Some("localhost:8888"), "/lab"), head("/a?b=/../c", &[]));
        assert_eq!(
            (request.uri().to_string().as_str(), request.headers()["host"].to_str().unwrap()),
            ("/lab/a?b=/../c", "localhost:8888")
        );
        let request = written(&rewriter(None, ""), head("/../a", &[]));
        assert_eq!(
            (request.uri().to_string().as_str(), request.headers()["host"].to_str().unwrap()),
            ("/../a", "shop.example")
        );
        for path in
            ["/../a", "/a/..", "/%2E%2e/a", "/.%2e/", "/a/..%2fb", "/..;x=1/a", "/a\\..\\b", "/%5c../b"]
        {
            let mut request = head("/", &[]);
            request.path = path.parse().unwrap();
            let refused = rewriter(None, "/lab").apply(&mut request).unwrap_err();
            assert_eq!(refused, AgentFailure::PathOutside, "{path}");
        }
        let request = written(&rewriter(None, "/lab"), head("?a=b", &[]));
        assert_eq!(request.uri().to_string(), "/lab/?a=b", "an older node may omit the slash");
        for path in ["/a..b", "/...", "/a?x=../..", "/.well-known/x"] {
            assert!(rewriter(None, "/lab").apply(&mut head(path, &[])).is_ok(), "{path}");
        }
    }

    /// NGINX and Apache reject an `https` destination, and a copy must not escape the prefix.
    #[test]
    fn webdav_destination_names_the_service_and_its_prefix() {
        let sent = |method: &str, prefix: &str, to: &str| {
            let mut request = head("/a", &[("destination", to)]);
            request.method = method.parse().unwrap();
            rewriter(None, prefix).apply(&mut request)?;
            Ok(request.headers["destination"].to_str().unwrap().to_owned())
        };
        let moved = |prefix: &str, to: &str| sent("MOVE", prefix, to);
        for to in ["https://shop.example/b%20c", "http://SHOP.example:80/b%20c"] {
            assert_eq!(moved("", to).as_deref(), Ok("http://shop.example/b%20c"), "{to}");
            assert_eq!(moved("/lab", to).as_deref(), Ok("http://shop.example/lab/b%20c"), "{to}");
        }
        assert_eq!(moved("/lab", "/b").as_deref(), Ok("/lab/b"));
        let saved = written(
            &rewriter(None, "/lab"),
            head("/a", &[("if", "<https://shop.example/a> (<urn:uuid:1>)")]),
        );
        assert_eq!(saved.headers()["if"], "<http://shop.example/lab/a> (<urn:uuid:1>)");
        let elsewhere = "http://localhost:8080/b";
        assert_eq!(moved("", elsewhere).as_deref(), Ok(elsewhere), "the service refuses it");
        for outside in [elsewhere, "http://shop.example/../b", "/..%2fb", "b", ""] {
            assert_eq!(moved("/lab", outside), Err(AgentFailure::PathOutside), "{outside}");
            assert_eq!(sent("GET", "/lab", outside).as_deref(), Ok(outside), "not a WebDAV method");
        }
    }

    /// Keeps the service's CSRF protection effective.
    #[test]
    fn only_the_public_origin_is_rewritten() {
        for (name, value, expected) in [
            ("origin", "https://shop.example", "http://localhost:8888"),
            ("origin", "https://SHOP.example:443", "http://localhost:8888"),
            ("origin", "https://evil.example", "https://evil.example"),
            ("origin", "https://shop.example.evil", "https://shop.example.evil"),
            ("origin", "https://shop.example:444", "https://shop.example:444"),
            ("origin", "http://shop.example", "http://shop.example"),
            ("origin", "null", "null"),
            ("referer", "https://shop.example/a?b", "http://localhost:8888/a?b"),
            ("referer", "https://evil.example/shop.example", "https://evil.example/shop.example"),
        ] {
            let headers = [(name, value), ("x-forwarded-proto", "https")];
            let request = written(&rewriter(Some("localhost:8888"), ""), head("/", &headers));
            assert_eq!(request.headers()[name], expected, "{name}: {value}");
            let kept = written(&rewriter(None, "/lab"), head("/", &headers));
            assert_eq!(kept.headers()[name], value);
        }
    }

    #[test]
    fn response_urls_are_mapped_back() {
        let mut request = head("/", &[("x-forwarded-proto", "https")]);
        let responses = rewriter(Some("localhost:8888"), "/lab").apply(&mut request).unwrap().unwrap();
        for (name, value, expected) in [
            ("location", "http://localhost:8888/lab/tree?a#b", "https://shop.example/tree?a#b"),
            ("location", "http://LOCALHOST:8888", "https://shop.example"),
            ("location", "//localhost:8888/lab/tree", "//shop.example/tree"),
            ("location", "/lab/tree", "/tree"),
            ("location", "/lab", "/"),
            ("location", "/lab?a", "/?a"),
            ("location", "/label", "/label"),
            ("location", "tree", "tree"),
            ("location", "?next=http://localhost:8888/lab/", "?next=http://localhost:8888/lab/"),
            ("location", "https://other.example/lab/x", "https://other.example/lab/x"),
            ("location", "http://localhost:8889/lab/x", "http://localhost:8889/lab/x"),
            ("content-location", "/lab/x", "/x"),
            ("refresh", "5; URL=http://localhost:8888/lab/x", "5; URL=https://shop.example/x"),
            ("refresh", "0;url='/lab/x'", "0;url='/x'"),
            ("refresh", "5", "5"),
            ("location", "http://localhost:8888/lab/\u{fc}", "https://shop.example/\u{fc}"),
            ("link", "</lab/a>; rel=next, <//b.example/lab>", "</a>; rel=next, <//b.example/lab>"),
            ("access-control-allow-origin", "http://localhost:8888", "https://shop.example"),
            ("access-control-allow-origin", "*", "*"),
            ("set-cookie", "domain=1; Domain=localhost; Path=/lab/; HttpOnly", "domain=1; Path=/; HttpOnly"),
            ("set-cookie", "a=1; domain=.other.example; path=/x", "a=1; domain=.other.example; path=/x"),
        ] {
            let mut headers = HeaderMap::new();
            headers.append("set-cookie", HeaderValue::from_static("b=2"));
            headers.append(HeaderName::from_static(name), value.as_bytes().try_into().unwrap());
            responses.apply(&mut headers);
            assert_eq!(headers.get_all(name).into_iter().next_back().unwrap(), expected, "{name}: {value}");
            assert_eq!(headers["set-cookie"], "b=2");
        }
        let none = RequestRewriter { rewrite_responses: false, ..rewriter(Some("localhost:8888"), "/lab") };
        assert!(none.apply(&mut head("/", &[])).unwrap().is_none());
    }

    #[test]
    fn another_local_port_gets_its_port_host() {
        let mut request = head("/", &[("x-forwarded-host", "8888--box.example")]);
        let responses = rewriter(None, "").apply(&mut request).unwrap().unwrap();
        assert_eq!(responses.url("http://localhost:3000/a").unwrap(), "http://3000--box.example/a");
        assert_eq!(responses.url("http://other:3000/a"), None);
    }

    #[test]
    fn every_header_that_states_the_origin_agrees_with_the_host() {
        let sent = [
            ("origin", "https://public.example", "http://localhost:8888"),
            ("referer", "https://public.example/a", "http://localhost:8888/lab/a"),
            ("x-forwarded-host", "public.example, shop.example", "localhost:8888"),
            ("x-forwarded-proto", "HTTPS, http", "http"),
            ("x-forwarded-port", "443", "8888"),
            ("x-forwarded-ssl", "on", ""),
            ("x-forwarded-scheme", "https", ""),
            ("x-forwarded-for", "192.0.2.1", "192.0.2.1"),
            (
                "forwarded",
                "for=\"[::1]\";Host=public.example;proto=https, host=\"shop.example:80\"",
                "for=\"[::1]\";Host=\"localhost:8888\";proto=http, host=\"localhost:8888\"",
            ),
            ("x-original-host", "forged.example", "public.example"),
            ("x-original-proto", "forged", "https"),
        ];
        let headers = sent.map(|(name, value, _)| (name, value));
        let rewritten = written(&rewriter(Some("localhost:8888"), "/lab"), head("/", &headers));
        let kept = written(&rewriter(None, "/lab"), head("/", &headers));
        for (name, value, expected) in sent {
            assert_eq!(
                rewritten.headers().get(name).map_or("", |value| value.to_str().unwrap()),
                expected,
                "{name}"
            );
            assert_eq!(kept.headers()[name], value);
        }
    }

    #[test]
    fn stripped_route_path_is_restored_in_responses() {
        let route = RequestRewriter { stripped: "/api".into(), ..rewriter(None, "/v1") };
        let mut request = head("/api/users?a=1", &[]);
        let responses = route.apply(&mut request).unwrap().unwrap();
        assert_eq!(request.path.as_str(), "/v1/users?a=1");
        assert_eq!(request.headers["x-forwarded-prefix"], "/api");
        assert_eq!(responses.url("/v1/login").unwrap(), "/api/login");
        assert_eq!(cookie(&responses, "a=1; Path=/v1"), "a=1; Path=/api");
        let route = RequestRewriter { prefix: String::new(), ..route };
        let responses = route.apply(&mut head("/api", &[])).unwrap().unwrap();
        assert_eq!(cookie(&responses, "__Host-a=1; Path=/"), "__Host-a=1; Path=/");
    }

    #[test]
    fn every_spelling_of_the_services_address_is_mapped_back() {
        for host in [None, Some("app.test")] {
            let responses = rewriter(host, "").apply(&mut head("/", &[])).unwrap().unwrap();
            let sent = host.unwrap_or("shop.example");
            for own in ["web", "LOCALHOST", "127.0.0.1", "[::1]", "0.0.0.0", "[::]", sent] {
                assert_eq!(
                    responses.url(&format!("http://{own}:8888/a")).unwrap(),
                    "http://shop.example/a",
                    "{own}"
                );
                assert_eq!(responses.url(&format!("http://{own}:8889/a")), None, "{own}");
            }
            assert_eq!(responses.url(&format!("https://{sent}/a")).unwrap(), "https://shop.example/a");
            for other in
                ["http://other:8888/", "http://localhost/", "ftp://web:8888/", "http://web:8888@other/"]
            {
                assert_eq!(responses.url(other), None, "{other}");
            }
            for domain in ["web", "localhost", "127.0.0.1", sent] {
                assert_eq!(cookie(&responses, &format!("a=1; Domain={domain}; Secure")), "a=1; Secure");
            }
        }
    }
}
