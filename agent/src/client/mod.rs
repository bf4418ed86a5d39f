//! HTTP client for local services: connections, pooling, and the HTTP/1.1 and HTTP/2 exchanges.

pub(crate) mod body;
pub(crate) mod connect;
pub(crate) mod error;
pub(crate) mod h1;
pub(crate) mod h2;
pub(crate) mod head;
mod keepalive;
mod pinned;
pub(crate) mod pool;
pub(crate) mod request;
pub(crate) mod response;
mod sniff;
