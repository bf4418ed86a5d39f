//! Incremental HTTP/1 decoders (RFC 9112), shared by the node's server and the agent's client.
//!
//! [`lines`] finds and parses a header section. [`body`] decodes a body, and uses [`lines`] for its trailers.

pub mod body;
pub mod lines;
