//! The client side of a request: HTTP/1 and HTTP/2 codecs behind one exchange interface.

pub(crate) mod client;
pub(crate) mod conn;
pub(crate) mod datagrams;
pub(crate) mod exchange;
pub(crate) mod h1;
pub(crate) mod h2;
pub(crate) mod head;
mod page_text;
pub(crate) mod pages;
pub(crate) mod raw;
pub(crate) mod session;
mod share;
#[cfg(feature = "simulation")]
pub(crate) mod simulated;
mod tls_info;
