//! HTTP/2 client streams as exchanges.

pub(crate) mod exchange;
pub(crate) mod unread;
