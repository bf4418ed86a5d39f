//! A request as the client sent it, before any route, plugin or header edit.
//!
//! Between nodes, the request travels in `x-piko-forward`, which every release drops from the requests of clients and
//! withholds from services. The first value is `for=ADDRESS;proto=SCHEME`. Each proxy that reported the address without
//! being vouched for follows as `unvouched=ADDRESS`. Further values restore what a login depends on, where the relayed
//! request differs: `NAME=VALUE`, or `NAME` alone for a header that the client did not send.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, request};
use piko_wire::headers::{FORWARD, FORWARDED_PREFIX, REQUEST_ID};
use pingora_http::RequestHeader;

use crate::admission::state::PolicyState;
use crate::head::edit_headers;
use crate::request::client_address::ClientAddress;

const METHOD: &str = ":method";
const TARGET: &str = ":path";
/// A node of 0.6.0 or earlier takes this for the name of a header, which no login reads.
const UNVOUCHED: &str = "unvouched=";

/// The parts of the client's original request that a listener's policy decides on.
#[derive(Clone, Default)]
pub struct AsSent {
    pub(super) client: ClientAddress,
    pub(super) is_secure: bool,
    /// The request head, with only the headers that logins depend on. It is `None` unless the node has logins.
    pub(super) head: Option<Box<RequestHeader>>,
}

fn login_headers() -> impl Iterator<Item = HeaderName> {
    piko_login::REQUEST_HEADERS.into_iter().map(HeaderName::from_static).chain([FORWARDED_PREFIX, REQUEST_ID])
}

/// Copies the parts of a head that logins depend on.
fn login_head(head: &request::Parts) -> request::Parts {
    let (mut copy, ()) = Request::new(()).into_parts();
    copy.method = head.method.clone();
    copy.uri = head.uri.clone();
    for name in login_headers() {
        copy.headers.extend(head.headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
    }
    copy
}

fn target(head: &request::Parts) -> &str {
    head.uri.path_and_query().map_or("/", |target| target.as_str())
}

impl AsSent {
    /// Records a client's request. `head` is needed only if the node has logins.
    pub fn new(client: ClientAddress, is_secure: bool, head: Option<&request::Parts>) -> AsSent {
        AsSent { client, is_secure, head: head.map(|head| Box::new(login_head(head).into())) }
    }

    /// Returns the client's address, and how far it can be trusted.
    pub fn client(&self) -> &ClientAddress {
        &self.client
    }

    /// Whether the client used TLS, to the node or to a trusted proxy.
    pub fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// Applies the session cookies that the node's policies have refreshed, so that the listener's policy does not
    /// refresh them again.
    pub fn renew_sessions(&mut self, state: &PolicyState) {
        let Some(head) = self.head.as_deref_mut() else { return };
        for (name, cookie) in &state.effects.response_headers {
            if name == http::header::SET_COOKIE {
                edit_headers(head, |headers| piko_login::apply_cookie(headers, cookie));
            }
        }
    }

    /// Encodes the original request in `x-piko-forward`, on a request for another node.
    pub fn write(&self, relayed: &mut request::Parts) {
        let scheme = if self.is_secure { "https" } else { "http" };
        // A listener has only an allow list, so an address that must not admit is withheld from it.
        let origin = match self.client.ip() {
            Some(client) if !self.client.is_for_foreign_page() => format!("for={client};proto={scheme}"),
            _ => format!("for=unknown;proto={scheme}"),
        };
        let mut values = vec![origin.into_bytes()];
        for proxy in self.client.unvouched_proxies() {
            values.push(format!("{UNVOUCHED}{proxy}").into_bytes());
        }
        if let Some(sent) = self.head.as_deref() {
            push_differences(sent, relayed, &mut values);
        }

        relayed.headers.remove(FORWARD);
        // Valid values remain valid with a name in front.
        let values = values.into_iter().filter_map(|value| HeaderValue::try_from(value).ok());
        relayed.headers.extend(values.map(|value| (FORWARD, value)));
    }

    /// Decodes the original request from another node's. Returns `None` if that node's release does not send it.
    pub fn read(relayed: &request::Parts) -> Option<AsSent> {
        let mut values = relayed.headers.get_all(FORWARD).iter().peekable();
        let (client, scheme) = values.next()?.to_str().ok()?.strip_prefix("for=")?.split_once(";proto=")?;
        let mut proxies = Vec::new();
        while let Some(value) = values.next_if(|value| value.as_bytes().starts_with(UNVOUCHED.as_bytes())) {
            proxies.push(value.to_str().ok().and_then(|text| text[UNVOUCHED.len()..].parse().ok()));
        }
        // A proxy that cannot be read leaves no address to admit the request with.
        let client = match proxies.into_iter().collect() {
            Some(proxies) => ClientAddress::reported(client.parse().ok(), proxies),
            None => ClientAddress::default(),
        };

        let head = restored_head(relayed, values);
        Some(AsSent { client, is_secure: scheme == "https", head })
    }

    /// Removes the encoded request from the headers of a request for an agent.
    pub fn remove(headers: &mut HeaderMap) {
        headers.remove(FORWARD);
    }
}

/// Appends the values from which [`restore`] turns the head of `relayed` back into `sent`.
fn push_differences(sent: &request::Parts, relayed: &request::Parts, values: &mut Vec<Vec<u8>>) {
    let pair = |name: &str, value: &[u8]| [name.as_bytes(), b"=", value].concat();
    if sent.method != relayed.method {
        values.push(pair(METHOD, sent.method.as_str().as_bytes()));
    }
    if target(sent) != target(relayed) {
        values.push(pair(TARGET, target(sent).as_bytes()));
    }
    for name in login_headers() {
        if sent.headers.get_all(&name) == relayed.headers.get_all(&name) {
            continue;
        }
        // The name alone removes the relayed values, and each pair then appends one that the client sent.
        values.push(name.as_str().into());
        for value in sent.headers.get_all(&name) {
            values.push(pair(name.as_str(), value.as_bytes()));
        }
    }
}

/// Rebuilds the client's head. Returns `None` if a value cannot be read, which leaves no session to admit the request
/// with.
fn restored_head<'v>(
    relayed: &request::Parts,
    differences: impl Iterator<Item = &'v HeaderValue>,
) -> Option<Box<RequestHeader>> {
    let mut head = login_head(relayed);
    for difference in differences {
        restore(&mut head, difference.as_bytes())?;
    }
    Some(Box::new(head.into()))
}

/// Undoes one difference. Returns `None` if it is malformed.
fn restore(head: &mut request::Parts, item: &[u8]) -> Option<()> {
    let mut parts = item.splitn(2, |byte| *byte == b'=');
    match (str::from_utf8(parts.next()?).ok()?, parts.next()) {
        (METHOD, Some(method)) => head.method = Method::from_bytes(method).ok()?,
        (TARGET, Some(target)) => head.uri = target.try_into().ok()?,
        (name, Some(value)) => {
            head.headers.append(name.parse::<HeaderName>().ok()?, value.try_into().ok()?);
        }
        (name, None) => {
            head.headers.remove(name);
        }
    }
    Some(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn edits_of_a_relayed_request_are_undone() {
        let sent = Request::get("/app/a?b=c")
            .header("cookie", "a=1")
            .header("cookie", "b=2")
            .header("accept", "*/*");
        let sent = sent.header("x-piko-endpoint", "").body(()).unwrap().into_parts().0;
        let edited = Request::post("/a").header("origin", "https://a").header("accept", "*/*");
        let mut relayed =
            edited.header("x-piko-forward", "for=10.0.0.1;proto=http").body(()).unwrap().into_parts().0;
        let client = ClientAddress::reported("2001:db8::1".parse().ok(), vec!["10.0.0.9".parse().unwrap()]);
        AsSent::new(client.clone(), true, Some(&sent)).write(&mut relayed);
        let read = AsSent::read(&relayed).unwrap();
        assert_eq!((read.client, read.is_secure), (client, true));
        let head = read.head.unwrap();
        assert_eq!((&head.method, &head.uri, &head.headers), (&sent.method, &sent.uri, &sent.headers));
    }
}
