//! The HTTP/1.1 upgrade that precedes HTTP/2: paths, header names and the node's validation.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, StatusCode};
use ring::digest;

/// The path on the upstream port where agents request a tunnel.
pub const TUNNEL_PATH: &str = "/piko/v1/tunnel";
/// The path prefix on the upstream port where Go Piko's agents connect. The endpoint follows.
pub const YAMUX_PATH: &str = "/piko/v1/upstream/";
/// The path of the control stream, inside a tunnel.
pub const CONTROL_PATH: &str = "/piko/v1/control";
/// The path prefix of inspector queries for an agent's captured requests, inside a tunnel.
pub const INSPECT_PATH: &str = "/piko/v1/inspect/";
/// The protocol named in `Upgrade` (RFC 9110, section 7.8).
pub const UPGRADE_TOKEN: &str = "piko-tunnel";
/// The path prefix on the proxy port where clients request a TCP connection. The endpoint follows, and then
/// `/HOST:PORT` if the client names a destination.
pub const TCP_PATH: &str = "/_piko/v1/tcp/";
/// The error code of a node that is drained or shutting down.
pub const DRAINING: &str = "draining";
/// The `Sec-WebSocket-Protocol` of a tunnel over WebSocket.
pub const WS_PROTOCOL: &str = "piko-tunnel.v1";
/// The `Sec-WebSocket-Protocol` of a TCP connection with half-close. Piko's clients send none and cannot half-close.
pub const WS_TCP_PROTOCOL: &str = "piko-tcp.v1";
/// The header of the 101 with the node's ID.
pub const NODE_ID: HeaderName = HeaderName::from_static("x-piko-node-id");
/// The header of the 101 with the number of active nodes in the cluster.
pub const NODES: HeaderName = HeaderName::from_static("x-piko-nodes");
/// The header of the 101 with the node's version.
pub const NODE_VERSION: HeaderName = HeaderName::from_static("x-piko-node-version");
/// The request header with the agent's ID, by which a node counts several tunnels as one agent. It grants nothing.
pub const AGENT_ID: HeaderName = HeaderName::from_static("x-piko-agent-id");
/// The request header with the agent's version, for logs and status only.
pub const AGENT_VERSION: HeaderName = HeaderName::from_static("x-piko-agent-version");

/// The request header with the IDs of the nodes that the agent already has tunnels to. A listed node responds with 409.
pub const KNOWN_NODES: HeaderName = HeaderName::from_static("x-piko-known-nodes");
/// The request header that asks a node to keep an unwanted connection for a tunnel or lane, instead of responding with
/// 409.
pub const PARK: HeaderName = HeaderName::from_static("x-piko-park");
/// The request header with the tunnels that the agent has lost, each as `BUNDLE@NODE`. Their nodes may not have noticed
/// yet.
pub const LOST_TUNNELS: HeaderName = HeaderName::from_static("x-piko-lost-tunnels");
/// The request header with the tunnels that the agent has suspended, each as `BUNDLE@NODE`.
pub const SUSPENDED_TUNNELS: HeaderName = HeaderName::from_static("x-piko-suspended-tunnels");
/// The header of the control stream's response with the agent's PING interval in seconds, if that is longer than the
/// default.
pub(crate) const PING_INTERVAL: HeaderName = HeaderName::from_static("x-piko-ping-interval");
/// The maximum number of entries that a node processes in [`LOST_TUNNELS`], and in [`SUSPENDED_TUNNELS`].
pub const MAX_LOST_TUNNELS: usize = 16;
/// The header with the name of a tunnel's bundle, which only its two ends know. The 101 assigns the name, and a request
/// with it adds a lane.
pub const BUNDLE: HeaderName = HeaderName::from_static("x-piko-bundle");
/// The header of the 101 with the maximum number of lanes in the bundle, one per worker thread of the node.
pub const LANES: HeaderName = HeaderName::from_static("x-piko-lanes");
/// The header for bulk lanes. In the request for a lane, it marks that as one for transfers and not for a worker
/// thread. In the control stream's response, it shows that the agent can move a transfer: once if the value is 1, and
/// repeatedly if it is 2.
pub const BULK: HeaderName = HeaderName::from_static("x-piko-bulk");
/// The header of the control stream's response which shows that the agent sends with BBR, so that one connection should
/// fill its line.
pub const BBR: HeaderName = HeaderName::from_static("x-piko-bbr");
/// The header of the 101 which shows that the node makes the sampling decision for every request, so that one without
/// `traceparent` is not traced.
pub const TRACES: HeaderName = HeaderName::from_static("x-piko-traces");

/// The kind of upgrade that an agent requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upgrade {
    /// With `Upgrade: piko-tunnel`, raw bytes follow the 101.
    Tunnel,
    /// With a WebSocket, the bytes travel in binary messages.
    WebSocket,
}

/// The reason a handshake is refused, before any upgrade.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The path is not [`TUNNEL_PATH`].
    #[error("no such path; agents connect to {TUNNEL_PATH}")]
    NotFound,
    /// The method is not GET.
    #[error("agents connect with GET")]
    Method,
    /// The request has no upgrade, or an intermediary removed it.
    #[error("expected Upgrade: {UPGRADE_TOKEN}, or a WebSocket with Sec-WebSocket-Protocol: {WS_PROTOCOL}")]
    NoUpgrade,
}

impl Refusal {
    /// Returns the HTTP status of the refusal.
    pub fn status(&self) -> StatusCode {
        match self {
            Refusal::NotFound => StatusCode::NOT_FOUND,
            Refusal::Method => StatusCode::METHOD_NOT_ALLOWED,
            Refusal::NoUpgrade => StatusCode::UPGRADE_REQUIRED,
        }
    }

    /// Returns the stable code of the refusal.
    pub fn code(&self) -> &'static str {
        match self {
            Refusal::NotFound => "not_found",
            Refusal::Method => "method_not_allowed",
            Refusal::NoUpgrade => "upgrade_required",
        }
    }
}

/// Validates an agent's request and returns the kind of upgrade.
pub fn requested<B>(request: &Request<B>) -> Result<Upgrade, Refusal> {
    if request.uri().path() != TUNNEL_PATH {
        return Err(Refusal::NotFound);
    }
    if request.method() != Method::GET {
        return Err(Refusal::Method);
    }
    let headers = request.headers();
    // Without this option, `Upgrade` was forwarded by an intermediary that will not upgrade (RFC 9110, section 7.8).
    if !lists(headers, header::CONNECTION, "upgrade") {
        return Err(Refusal::NoUpgrade);
    }
    if lists(headers, header::UPGRADE, UPGRADE_TOKEN) {
        return Ok(Upgrade::Tunnel);
    }
    let websocket = lists(headers, header::UPGRADE, "websocket")
        && lists(headers, header::SEC_WEBSOCKET_PROTOCOL, WS_PROTOCOL)
        && headers.contains_key(header::SEC_WEBSOCKET_KEY);
    if websocket { Ok(Upgrade::WebSocket) } else { Err(Refusal::NoUpgrade) }
}

/// Builds the headers of the node's 101 response.
pub fn accepted(kind: Upgrade, request: &HeaderMap, node_id: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    if let Ok(id) = HeaderValue::from_str(node_id) {
        headers.insert(NODE_ID, id);
    }
    headers.insert(NODE_VERSION, HeaderValue::from_static(env!("CARGO_PKG_VERSION")));
    match kind {
        Upgrade::Tunnel => {
            headers.insert(header::UPGRADE, HeaderValue::from_static(UPGRADE_TOKEN));
        }
        Upgrade::WebSocket => {
            headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WS_PROTOCOL));
            if let Some(accept) = request.get(header::SEC_WEBSOCKET_KEY).and_then(websocket_accept) {
                headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
            }
        }
    }
    headers
}

/// Generates a fresh `Sec-WebSocket-Key` (RFC 6455, section 4.1).
pub fn websocket_key() -> String {
    STANDARD.encode(rand::random::<[u8; 16]>())
}

/// Computes the `Sec-WebSocket-Accept` for a key (RFC 6455, section 4.2.2).
pub fn websocket_accept(key: &HeaderValue) -> Option<HeaderValue> {
    // The hash only proves that the key was read. It has no security role, so SHA-1 is fine.
    let mut hash = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
    hash.update(key.as_bytes());
    hash.update(b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11");
    HeaderValue::from_str(&STANDARD.encode(hash.finish())).ok()
}

/// Returns whether the agent reports that it already has a tunnel to this node.
pub fn is_known(request: &HeaderMap, node_id: &str) -> bool {
    lists(request, KNOWN_NODES, node_id)
}

/// Returns the node and bundle name of each tunnel in [`LOST_TUNNELS`] or [`SUSPENDED_TUNNELS`].
pub fn reported_tunnels(
    request: &HeaderMap,
    name: HeaderName,
) -> impl Iterator<Item = (piko_wire::NodeId, &str)> {
    let list = request.get(name).and_then(|list| list.to_str().ok()).unwrap_or_default();
    let entries = list.split(',').take(MAX_LOST_TUNNELS).filter_map(|entry| entry.trim().split_once('@'));
    entries.filter_map(|(bundle, node)| Some((node.parse().ok()?, bundle)))
}

/// Returns whether the header's comma-separated list contains `token`, ignoring case.
pub fn lists(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let tokens = headers.get_all(name).into_iter().filter_map(|v| v.to_str().ok()).flat_map(|v| v.split(','));
    tokens.map(str::trim).any(|item| item.eq_ignore_ascii_case(token))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn get(headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::get(TUNNEL_PATH);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn both_kinds_of_upgrade_are_recognized() {
        let tunnel = get(&[("connection", "keep-alive, Upgrade"), ("upgrade", "piko-tunnel")]);
        assert_eq!(requested(&tunnel), Ok(Upgrade::Tunnel));
        let websocket = get(&[
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-protocol", "piko-tunnel.v1"),
        ]);
        assert_eq!(requested(&websocket), Ok(Upgrade::WebSocket));
        let response = accepted(Upgrade::WebSocket, websocket.headers(), "node");
        assert_eq!(response[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn invalid_handshakes_are_refused_with_a_reason() {
        assert_eq!(requested(&get(&[("upgrade", "piko-tunnel")])), Err(Refusal::NoUpgrade));
        assert_eq!(
            requested(&get(&[("connection", "upgrade"), ("upgrade", "h2c")])),
            Err(Refusal::NoUpgrade)
        );
        let post = Request::post(TUNNEL_PATH).body(()).unwrap();
        assert_eq!(requested(&post), Err(Refusal::Method));
        assert_eq!(requested(&Request::get("/").body(()).unwrap()), Err(Refusal::NotFound));
    }
}
