//! Transport to an upstream: opens request streams on a tunnel or peer link.
//!
//! Routing and forwarding see only these types. The HTTP/2 details stay in this module.

mod error;
mod h2;

pub(crate) use self::error::{StreamError, StreamErrorKind};
pub(crate) use self::h2::{Abort, PendingResponse, RequestSender, ResponseHead, Transport, is_graceful_end};
