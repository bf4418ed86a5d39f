//! Connections below HTTP: what every TCP port of a node and an agent does before a protocol begins.
//!
//! A [`Port`] accepts connections and asks its [`Limiter`] for a place for each: the gate knows how many the
//! port may have, how many of one address, and which may be cut when it is full. What was accepted becomes a
//! [`Conn`] after its first byte and its TLS handshake: a byte stream with deadlines for heads and writes,
//! a lingering close, and a budget for HTTP/2 control frames ([`http2`]). [`files`] shares the process's
//! descriptors out between the ports. [`Counts`] says what was cut, by reason. [`dial`] is the other way round: it connects.
//! [`socket`] sets the options of both kinds of connection, and [`loopback`] those of one to a service on this machine.

#![forbid(unsafe_code)]

pub mod conn;
pub mod dial;
pub mod fd_limit;
pub mod http2;
#[cfg(feature = "https")]
pub mod http_client;
pub mod limiter;
pub mod loopback;
pub mod port;
pub mod proxy_protocol;
pub mod socket;
pub mod stats;
pub mod tls;

pub use conn::{Conn, ConnLimits};
pub use limiter::{Limiter, LimiterConfig, Permit};
pub use port::{AcceptedConnection, Placement, Port, Rejections};
pub use proxy_protocol::ProxyProtocol;
pub use stats::{Counts, Reason};
pub use tls::Io;
