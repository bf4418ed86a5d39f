//! The connection layer below HTTP, shared by every TCP port of a node or an agent.
//!
//! A [`Port`] accepts connections and gets a [`Permit`] for each from its [`Limiter`], which enforces the total and
//! per-address limits and evicts idle connections when the port is full. After its first byte and TLS handshake, a
//! connection becomes a [`Conn`]: a byte stream with read and write timeouts and a lingering close.
//!
//! - [`http2`]: flood protection for HTTP/2 clients.
//! - [`tls`]: server and client TLS, with certificate reloading.
//! - [`proxy_protocol`]: client addresses from a load balancer.
//! - [`fd_limit`]: division of the file descriptor limit among the ports.
//! - [`stats`]: counters of rejected and closed connections, by reason.
//! - [`udp`]: UDP ports and their flows.
//! - [`dial`]: outbound TCP connections.
//! - `fork`: the sockets that a forked child must close, on Unix.
//! - `http_client`: outbound HTTP requests, with the `https` feature.
//! - [`socket`], [`loopback`] and [`multiplexed`]: socket options, in general, for local services and for tunnels.

#![forbid(unsafe_code)]

mod client_prefix;
pub mod conn;
pub mod dial;
pub mod fd_limit;
#[cfg(unix)]
pub mod fork;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod http2;
#[cfg(feature = "https")]
pub mod http_client;
pub mod limiter;
mod log_throttle;
pub mod loopback;
pub mod multiplexed;
pub mod port;
pub mod proxy_protocol;
pub mod socket;
pub mod stats;
pub mod tls;
pub mod udp;

pub use client_prefix::client_prefix;
pub use conn::{Conn, ConnLimits};
pub use limiter::{Limiter, LimiterConfig, Permit};
pub use log_throttle::LogThrottle;
pub use port::{AcceptedConnection, Placement, Port, Rejections};
pub use proxy_protocol::ProxyProtocol;
pub use stats::{Counts, Reason};
pub use tls::Io;
