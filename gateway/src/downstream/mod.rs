//! The client side of a request: HTTP/1 and HTTP/2 codecs behind one exchange interface.
//!
//! Start with [`exchange`], whose trait is one request and its response. [`h1`] and [`h2`] implement it for HTTP
//! clients, and [`raw`] and [`datagrams`] for TCP connections and UDP flows. Pingora's lifecycle sees an exchange as a
//! [`session`], and the forwarding code uses it through a [`client::Client`].
//!
//! [`conn`] holds what the requests of one connection share, [`head`] interprets a decoded request head, and [`pages`]
//! renders errors for browsers.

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
