//! A request as the client sent it, before any route, plugin or header edit.
//!
//! Between nodes it travels in `x-piko-forward`, which every release drops from the requests of clients and withholds from
//! services. The first value is `for=ADDRESS;proto=SCHEME`. Each proxy that reported the address without being vouched for
//! follows as `unvouched=ADDRESS`. Further values restore what a login depends on, where the relayed request differs:
//! `NAME=VALUE`, or `NAME` alone for a header that the client did not send.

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

/// What a listener's policy decides on.
#[derive(Clone, Default)]
pub struct AsSent {
    pub(super) client: ClientAddress,
    pub(super) is_secure: bool,
    /// Only if the node has logins, and only with the headers that they depend on.
    pub(super) head: Option<Box<RequestHeader>>,
}

fn login_headers() -> impl Iterator<Item = HeaderName> {
    piko_login::REQUEST_HEADERS.into_iter().map(HeaderName::from_static).chain([FORWARDED_PREFIX, REQUEST_ID])
}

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

    /// The client's address.
    pub fn client(&self) -> &ClientAddress {
        &self.client
    }

    /// Whether the client used TLS, to the node or to a trusted proxy.
    pub fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// Takes the sessions that the node's policies have refreshed, so that the listener's does not refresh them again.
    pub fn renew_sessions(&mut self, state: &PolicyState) {
        let Some(head) = self.head.as_deref_mut() else { return };
        for (_, cookie) in
            state.effects.response_headers.iter().filter(|(name, _)| name == http::header::SET_COOKIE)
        {
            edit_headers(head, |headers| piko_login::apply_cookie(headers, cookie));
        }
    }

    /// Adds itself to a request for another node.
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
            let pair = |name: &str, value: &[u8]| [name.as_bytes(), b"=", value].concat();
            values.extend(
                (sent.method != relayed.method).then(|| pair(METHOD, sent.method.as_str().as_bytes())),
            );
            values.extend((target(sent) != target(relayed)).then(|| pair(TARGET, target(sent).as_bytes())));
            for name in
                login_headers().filter(|name| sent.headers.get_all(name) != relayed.headers.get_all(name))
            {
                values.push(name.as_str().into());
                values.extend(
                    sent.headers.get_all(&name).iter().map(|value| pair(name.as_str(), value.as_bytes())),
                );
            }
        }
        relayed.headers.remove(FORWARD);
        // Valid values remain valid with a name in front.
        let values = values.into_iter().filter_map(|value| HeaderValue::try_from(value).ok());
        relayed.headers.extend(values.map(|value| (FORWARD, value)));
    }

    /// Reads it from another node's request. Returns `None` if that node is of a release that does not send it.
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
        let mut head = login_head(relayed);
        // A value that cannot be read leaves no session to admit the request with.
        let is_restored = values.all(|value| restore(&mut head, value.as_bytes()).is_some());
        let head = is_restored.then(|| Box::new(head.into()));
        Some(AsSent { client, is_secure: scheme == "https", head })
    }

    /// Removes it from a request for an agent.
    pub fn remove(headers: &mut HeaderMap) {
        headers.remove(FORWARD);
    }
}

fn restore(head: &mut request::Parts, item: &[u8]) -> Option<()> {
    let mut parts = item.splitn(2, |byte| *byte == b'=');
    match (str::from_utf8(parts.next()?).ok()?, parts.next()) {
        (METHOD, Some(method)) => head.method = Method::from_bytes(method).ok()?,
        (TARGET, Some(target)) => head.uri = target.try_into().ok()?,
        (name, Some(value)) => {
            head.headers.append(name.parse::<HeaderName>().ok()?, value.try_into().ok()?);
        }
        (name, None) => drop(head.headers.remove(name)),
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
