//! The bodies to which policies add filters.

/// The bytes that a chain filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// A request body.
    Request,
    /// What a client sends on a WebSocket, a TCP connection or a UDP flow.
    Upgraded,
    /// Anything on its way to the client.
    Response,
}
