//! The control stream: newline-delimited JSON, the same in both directions.
//!
//! A message with an unrecognized `type` is parsed as [`Message::Unknown`] and ignored, so all releases of one major
//! version interoperate.
//!
//! `message.rs` defines the messages, and `stream.rs` sends and receives them.

mod message;
mod stream;

pub use message::{
    BearerToken, ENDPOINT_SHARED, GUARDS_DIFFER, HOST_UNAVAILABLE, INVALID_POLICY, ListenerDetails,
    ListenerLogin, ListenerPolicy, Message, NO_CERTIFICATE, NOT_PERMITTED, PLUGIN_FAILED, PORT_UNAVAILABLE,
    UNTRUSTED_ADDRESS,
};
#[cfg(any(test, fuzzing))]
pub(crate) use stream::Lines;
pub use stream::{ControlReceiver, ControlSender, ControlStream};
