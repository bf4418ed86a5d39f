//! The agent behind a nonblocking interface, shared by the Python and Node.js packages.
//!
//! A [`Listener`] is an agent with one endpoint, which runs on a thread of its own. That thread never calls into the
//! host language, so it cannot block the interpreter, or crash while that exits. Instead:
//!
//! - Events and accepted connections wait in queues. The host polls a queue when its [wakeup socket](Wakeups) is
//!   readable.
//! - The host gets each connection as one end of a Unix socket pair, and uses its own I/O on it.
#![cfg(unix)]

mod error;
mod events;
mod listener;
mod options;
mod queue;
mod relay;
mod task;
mod tokens;

pub use listener::{Listener, Wakeups};
pub use options::Dialect;
pub use piko_net::fork;
pub use relay::Connection;
