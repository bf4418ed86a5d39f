//! HTTP/2 client streams as exchanges.
//!
//! [`exchange`] adapts one stream of h2, and [`unread`] bounds the memory of a connection's unread request bodies.

pub(crate) mod exchange;
pub(crate) mod unread;
