//! The bodies to which policies add filters.

/// The stream of bytes that a chain of filters applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// A request body.
    Request,
    /// The bytes that a client sends on a WebSocket, a TCP connection or a UDP flow.
    Upgraded,
    /// All bytes on their way to the client, whatever the protocol.
    Response,
}
