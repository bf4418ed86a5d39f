//! The forwarding headers of a request.
//!
//! Services rely on `X-Forwarded-*`, `X-Real-IP` and `Forwarded` (RFC 7239) for links, rate limits and access control,
//! so only a trusted proxy may set them. For any other peer they are stripped before plugins run, and the node sets its
//! own. HTTP/1 and HTTP/2 are treated alike.

use std::net::SocketAddr;

use http::header::{Entry, FORWARDED, HeaderName};
use http::{HeaderMap, HeaderValue};
use piko_policy::ClientAddress;
use piko_wire::headers::REAL_IP;
use piko_wire::rewrite::forwarded_quote;
use pingora_http::RequestHeader;
use pingora_proxy::Session;

use super::client_chain::{self, FOR};
use super::connection::{Connection, address_value};
use super::loops;
use crate::config::TrustedProxies;
use crate::downstream::exchange;

const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// The origin of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientInfo {
    /// The connection's peer address.
    peer: Option<SocketAddr>,
    /// The peer is a trusted proxy.
    trusted: bool,
    /// The nearest untrusted address in the chain, which is taken as the client.
    pub(crate) address: ClientAddress,
    /// A trusted proxy sent `X-Forwarded-For`. The client that it yields then overrides the proxy's other headers.
    has_chain: bool,
    /// The scheme between the peer and this node: `http` or `https`.
    scheme: &'static str,
    /// The request has forwarding headers, so it may have passed a node before.
    is_proxied: bool,
}

impl ClientInfo {
    /// Resolves the client address, and strips the forwarding headers unless the peer is trusted.
    pub(crate) fn from_request(
        head: &mut RequestHeader,
        peer: Option<SocketAddr>,
        scheme: &'static str,
        trusted: &TrustedProxies,
    ) -> ClientInfo {
        let mut info = ClientInfo {
            peer,
            scheme,
            trusted: peer.is_some_and(|peer| trusted.contains(peer.ip())),
            is_proxied: head.headers.keys().any(is_forwarding_header),
            ..ClientInfo::default()
        };

        if info.is_proxied && !info.trusted {
            let names: Vec<_> =
                head.headers.keys().filter(|name| is_forwarding_header(name)).cloned().collect();
            for name in &names {
                head.remove_header(name);
            }
        }

        let proxy = exchange::proxy_of(head);
        info.address = match peer {
            Some(peer) if info.is_proxied || proxy.is_some() => {
                client_chain::resolve(&head.headers, peer.ip(), proxy, trusted)
            }
            _ => ClientAddress::new(peer.map(|peer| peer.ip())),
        };
        info.has_chain = info.is_proxied && client_chain::has_entries(&head.headers);
        if info.has_chain {
            info.correct_address_headers(head);
        }
        info
    }

    /// Makes `X-Real-IP` and `Forwarded` agree with `X-Forwarded-For`. Many load balancers set only the last, and pass
    /// on the other two from their client.
    fn correct_address_headers(&self, head: &mut RequestHeader) {
        if head.remove_header(&REAL_IP).is_some()
            && let Some(client) = self.address.ip()
        {
            // Inserting fails only on conversion, and both arguments are already parsed.
            let _ = head.insert_header(REAL_IP, address_value(client));
        }
        if client_chain::forwarded_disagrees(&head.headers, self.address.ip()) {
            head.remove_header(&FORWARDED);
        }
    }

    /// Returns the client address for logs. It includes the port if the client is the direct peer.
    pub(crate) fn client(&self) -> Option<String> {
        let client = self.address.ip();
        if let Some(peer) = self.peer
            && client.is_none_or(|client| peer.ip() == client)
        {
            return Some(peer.to_string());
        }
        client.map(|client| client.to_string())
    }

    /// Returns whether the client used TLS, to this node or to a trusted proxy.
    pub(crate) fn is_secure(&self, headers: &HeaderMap) -> bool {
        if self.trusted
            && let Some(scheme) = original_scheme(headers)
        {
            return scheme == "https";
        }
        self.scheme == "https"
    }

    /// Adds the forwarding headers to an upstream request, which may already have some from a trusted proxy or plugin.
    pub(crate) fn set_forwarded_headers(
        &self,
        headers: &mut HeaderMap,
        host: Option<&str>,
        connection: Option<&Connection>,
    ) {
        let peer = self.peer.map(|peer| match connection {
            Some(connection) => connection.address(peer.ip()).clone(),
            None => address_value(peer.ip()),
        });
        if let Some(peer) = &peer {
            extend(headers, FOR, peer);
        }
        if self.is_proxied {
            extend(headers, loops::HEADER, &loops::MARK);
        }
        headers.entry(PROTO).or_insert_with(|| HeaderValue::from_static(self.scheme));
        if let Some(host) = host.and_then(|host| HeaderValue::from_bytes(host.as_bytes()).ok()) {
            headers.entry(HOST).or_insert(host);
        }

        if self.trusted {
            if self.has_chain
                && let Some(client) = self.address.ip()
            {
                headers.entry(REAL_IP).or_insert_with(|| address_value(client));
            }
            // The other values that the proxy omitted would be guesses.
            return;
        }

        // The client's own forwarding headers have been stripped, so any that are present are a plugin's.
        if let Some(peer) = peer {
            if let Ok(element) = element(peer.to_str().unwrap_or_default(), host, self.scheme).try_into() {
                headers.entry(FORWARDED).or_insert(element);
            }
            headers.entry(REAL_IP).or_insert(peer);
        }
        let default_port = if self.scheme == "https" { 443 } else { 80 };
        headers.entry(PORT).or_insert_with(|| host.and_then(port).unwrap_or(default_port).into());
    }

    /// Sets `X-Real-IP` to the resolved client, which the agent of a TCP service can pass on with the PROXY protocol. A
    /// trusted proxy may not have set the header, and the client controls the start of `X-Forwarded-For`.
    pub(crate) fn set_real_ip(&self, headers: &mut HeaderMap) {
        if let Some(client) = self.client() {
            set(headers, REAL_IP, &client);
        }
    }
}

/// Returns whether only a trusted proxy may set this header. That covers all of `X-Forwarded-*`, because proxies also
/// use the prefix for verified users and certificates.
fn is_forwarding_header(name: &HeaderName) -> bool {
    *name == FORWARDED || *name == REAL_IP || name.as_str().starts_with("x-forwarded-")
}

/// Returns the scheme by which the first proxy received the request, `http` or `https`, if `X-Forwarded-Proto` is
/// present. Traefik writes `wss` for a WebSocket.
pub(crate) fn original_scheme(headers: &HeaderMap) -> Option<&'static str> {
    let first = headers.get(PROTO)?.as_bytes().split(|byte| *byte == b',').next()?.trim_ascii();
    let is_secure = first.eq_ignore_ascii_case(b"https") || first.eq_ignore_ascii_case(b"wss");
    Some(if is_secure { "https" } else { "http" })
}

/// Formats one element of `Forwarded` (RFC 7239, section 4).
fn element(from: &str, host: Option<&str>, scheme: &str) -> String {
    let (open, close) = if from.contains(':') { ("\"[", "]\"") } else { ("", "") };
    match host.filter(|host| !host.contains(['"', '\\'])) {
        Some(host) => {
            let quote = forwarded_quote(host);
            ["for=", open, from, close, ";host=", quote, host, quote, ";proto=", scheme].concat()
        }
        None => ["for=", open, from, close, ";proto=", scheme].concat(),
    }
}

/// Appends to a list header and folds it into one line, because CGI only sees one.
fn extend(headers: &mut HeaderMap, name: HeaderName, item: &HeaderValue) {
    match headers.entry(name) {
        Entry::Vacant(entry) => {
            entry.insert(item.clone());
        }
        Entry::Occupied(mut entry) => {
            let items: Vec<_> = entry.iter().chain([item]).map(HeaderValue::as_bytes).collect();
            // Valid values remain valid when joined.
            let list = HeaderValue::from_bytes(&items.join(&b", "[..])).unwrap_or_else(|_| item.clone());
            entry.insert(list);
        }
    }
}

fn set(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.insert(name, value);
    }
}

/// Returns the port of an authority, if present.
fn port(authority: &str) -> Option<u16> {
    authority.rsplit_once(':')?.1.parse().ok()
}

/// Returns the peer address as the operating system reports it.
fn client_addr(session: &Session) -> Option<SocketAddr> {
    session.client_addr().and_then(|addr| addr.as_inet()).copied()
}

/// Returns the peer address for logs, headers and plugins, without the `::ffff:a.b.c.d` form that dual-stack sockets
/// report.
pub(crate) fn client(session: &Session) -> Option<SocketAddr> {
    client_addr(session).map(|addr| SocketAddr::new(addr.ip().to_canonical(), addr.port()))
}

/// Returns the scheme of the connection to this node.
pub(crate) fn scheme(session: &Session) -> &'static str {
    let tls = session.digest().is_some_and(|digest| digest.ssl_digest.is_some());
    if tls { "https" } else { "http" }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::Version;

    use super::*;

    fn networks(list: &[&str]) -> TrustedProxies {
        TrustedProxies::parse(&list.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap()
    }

    /// Returns the headers that the service receives and the logged client address.
    fn forwarded_headers(peer: &str, trusted: &[&str], sent: &[(&str, &str)]) -> (HeaderMap, String) {
        let mut head = RequestHeader::build("GET", b"/", None).unwrap();
        head.append_header("host", "shop.example:8443").unwrap();
        head.set_version(Version::HTTP_11);
        for (name, value) in sent {
            head.append_header(name.to_string(), *value).unwrap();
        }
        let client_info =
            ClientInfo::from_request(&mut head, Some(peer.parse().unwrap()), "http", &networks(trusted));
        let mut headers = head.headers.clone();
        headers.remove("host");
        client_info.set_forwarded_headers(
            &mut headers,
            crate::downstream::head::parse::authority(&head).ok().flatten(),
            None,
        );
        (headers, client_info.client().unwrap())
    }

    const SPOOFED: [(&str, &str); 9] = [
        ("x-forwarded-for", "6.6.6.6"),
        ("x-forwarded-host", "bank.example"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-port", "1"),
        ("x-forwarded-prefix", "/admin"),
        ("x-forwarded-user", "root"),
        ("x-real-ip", "6.6.6.6"),
        ("forwarded", "for=6.6.6.6;proto=https"),
        ("forwarded", "for=7.7.7.7"),
    ];

    #[test]
    fn replaces_headers_from_untrusted_peer() {
        let (headers, client) = forwarded_headers("198.51.100.7:5000", &["10.0.0.0/8"], &SPOOFED);
        assert_eq!(client, "198.51.100.7:5000");
        assert_eq!(headers["x-forwarded-for"], "198.51.100.7");
        assert_eq!(headers["x-forwarded-host"], "shop.example:8443");
        assert_eq!(headers["x-forwarded-proto"], "http");
        assert_eq!(headers["x-forwarded-port"], "8443");
        assert_eq!(headers["x-real-ip"], "198.51.100.7");
        assert_eq!(headers["forwarded"], "for=198.51.100.7;host=\"shop.example:8443\";proto=http");
        assert_eq!(headers["cdn-loop"], "piko");
        assert_eq!(headers.len(), 7, "{headers:?}");
        let (headers, _) = forwarded_headers("[2001:db8::7]:5000", &["10.0.0.0/8"], &[]);
        assert_eq!(headers["forwarded"], "for=\"[2001:db8::7]\";host=\"shop.example:8443\";proto=http");
        let (headers, _) = forwarded_headers("127.0.0.1:5000", &[], &SPOOFED);
        assert_eq!(headers["x-forwarded-for"], "127.0.0.1", "no networks: nobody is trusted");
    }

    #[test]
    fn keeps_and_extends_headers_from_trusted_proxy() {
        let (headers, client) = forwarded_headers("10.0.0.9:5000", &["10.0.0.0/8"], &SPOOFED);
        assert_eq!(client, "6.6.6.6");
        assert_eq!(headers["x-forwarded-for"], "6.6.6.6, 10.0.0.9");
        assert_eq!(headers["x-forwarded-host"], "bank.example");
        assert_eq!(headers["x-forwarded-proto"], "https");
        assert_eq!(headers["x-forwarded-port"], "1");
        assert_eq!(headers["x-forwarded-prefix"], "/admin");
        assert_eq!(headers["x-real-ip"], "6.6.6.6");
        assert!(!headers.contains_key("forwarded"), "it also names 7.7.7.7");
        let (headers, _) = forwarded_headers("10.0.0.9:5000", &["10.0.0.0/8"], &[]);
        assert_eq!(headers.len(), 3, "for, proto and host alone: {headers:?}");
    }

    #[test]
    fn the_service_hears_one_address() {
        let heard = |sent: &[(&str, &str)]| {
            let (headers, _) = forwarded_headers("10.0.0.9:5000", &["10.0.0.0/8"], sent);
            let values = headers.get_all("x-real-ip").iter().chain(headers.get_all("forwarded"));
            values.map(|value| value.to_str().unwrap()).collect::<Vec<_>>().join(" ")
        };
        let chain = ("x-forwarded-for", "6.6.6.6, 198.51.100.7");
        let real_ip = ("x-real-ip", "6.6.6.6");
        let forwarded = ("forwarded", "for=6.6.6.6");
        assert_eq!(heard(&[chain]), "198.51.100.7");
        assert_eq!(heard(&[chain, real_ip, real_ip, forwarded]), "198.51.100.7");
        assert_eq!(heard(&[chain, ("forwarded", "for=198.51.100.7")]), "198.51.100.7 for=198.51.100.7");
        assert_eq!(heard(&[("x-forwarded-for", "unknown"), real_ip, forwarded]), "");
        assert_eq!(heard(&[real_ip, forwarded]), "6.6.6.6 for=6.6.6.6", "the proxy sets only these");
    }

    #[test]
    fn client_is_rightmost_untrusted_address() {
        let client = |lines: &[&str]| {
            let sent: Vec<_> = lines.iter().map(|line| ("x-forwarded-for", *line)).collect();
            forwarded_headers("10.0.0.9:5000", &["10.0.0.0/8", "fd00::/8", "192.0.2.1"], &sent).1
        };
        assert_eq!(client(&[]), "10.0.0.9:5000");
        assert_eq!(client(&["6.6.6.6, 198.51.100.1, 10.1.1.1"]), "198.51.100.1", "spoofed entry ignored");
        assert_eq!(client(&["198.51.100.1", "10.1.1.1"]), "198.51.100.1", "two lines are one list");
        assert_eq!(client(&["198.51.100.1:4000, [fd00::1]:80, 192.0.2.1"]), "198.51.100.1");
        assert_eq!(client(&["::ffff:10.2.2.2"]), "10.2.2.2");
        assert_eq!(client(&["10.3.3.3, unknown, 10.1.1.1"]), "10.0.0.9:5000", "unknown: logs name the peer");
        assert_eq!(client(&[&"10.1.1.1,".repeat(10_000)]), "10.0.0.9:5000");
    }

    #[test]
    fn only_trusted_proxy_sets_scheme() {
        let secure = |trusted: &[&str], proto: Option<&'static str>| {
            let mut head = RequestHeader::build("GET", b"/", None).unwrap();
            if let Some(proto) = proto {
                head.append_header(PROTO, proto).unwrap();
            }
            let peer = Some("10.0.0.9:5000".parse().unwrap());
            let client_info = ClientInfo::from_request(&mut head, peer, "http", &networks(trusted));
            client_info.is_secure(&head.headers)
        };
        assert!(secure(&["10.0.0.0/8"], Some("HTTPS")));
        assert!(!secure(&["10.0.0.0/8"], Some("http")) && !secure(&["10.0.0.0/8"], None));
        assert!(!secure(&[], Some("https")), "untrusted peer");
    }

    /// The client controls the first entry of the chain, so it must not reach the service.
    #[test]
    fn real_ip_is_the_resolved_client() {
        let named = |peer: &str, sent: &'static str| {
            let mut head = RequestHeader::build("GET", b"/", None).unwrap();
            head.append_header(FOR, sent).unwrap();
            head.append_header(REAL_IP, "6.6.6.6").unwrap();
            let trusted = networks(&["10.0.0.0/8"]);
            let client_info =
                ClientInfo::from_request(&mut head, Some(peer.parse().unwrap()), "http", &trusted);
            let mut headers = head.headers.clone();
            client_info.set_real_ip(&mut headers);
            headers[REAL_IP].to_str().unwrap().to_owned()
        };
        assert_eq!(named("198.51.100.7:5000", "6.6.6.6"), "198.51.100.7:5000");
        assert_eq!(named("10.0.0.9:5000", "6.6.6.6, 198.51.100.7"), "198.51.100.7");
    }

    #[test]
    fn extend_preserves_non_ascii_values() {
        let mut headers =
            HeaderMap::from_iter([(FOR, HeaderValue::from_bytes("\u{fc}".as_bytes()).unwrap())]);
        extend(&mut headers, FOR, &HeaderValue::from_static("10.0.0.9"));
        assert_eq!(headers[FOR].as_bytes(), "\u{fc}, 10.0.0.9".as_bytes());
    }

    #[test]
    fn invalid_network_error_quotes_input() {
        for invalid in ["10.0.0.0/33", "10.0.0", "lan", ""] {
            let error = TrustedProxies::parse(&[invalid.to_owned()]).unwrap_err().message;
            assert!(error.contains(&format!("{invalid:?}")) && error.contains("10.0.0.0/8"), "{error}");
        }
    }
}
