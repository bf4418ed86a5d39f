//! HTTP client for local services: connections, pooling, and the HTTP/1.1 and HTTP/2 exchanges.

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
