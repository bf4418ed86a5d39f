//! The transport to an upstream, which opens request streams on a tunnel or peer link.
//!
//! Routing and forwarding see only these types, and the HTTP/2 details stay in this module. Start with [`Transport`] in
//! `h2`. `error` classifies the failures of its streams for retries.

mod error;
mod h2;

pub(crate) use self::error::{StreamError, StreamErrorKind};
pub(crate) use self::h2::{Abort, PendingResponse, RequestSender, ResponseHead, Transport, is_graceful_end};
