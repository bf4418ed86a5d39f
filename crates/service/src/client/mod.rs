//! The HTTP client for local services: connections, pooling, and the HTTP/1.1 and HTTP/2 exchanges.
//!
//! Start with [`pool::Pool::send`]. It takes a [`request`] and its [`body`], reuses a connection or has [`connect`]
//! open one, and runs the exchange in `h1` or `h2`. The result is a normalized [`head`] and a [`response`] body, or an
//! [`error`]. [`replicas`] and [`destinations`] supply the addresses of listeners that have more than one.

pub mod body;
pub mod connect;
pub mod destinations;
pub mod error;
pub(crate) mod h1;
pub(crate) mod h2;
pub mod head;
pub mod header_case;
mod keepalive;
mod pinned;
pub mod pool;
pub mod replicas;
pub mod request;
pub mod response;
mod sniff;
