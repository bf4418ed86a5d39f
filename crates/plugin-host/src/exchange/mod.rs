//! The passage of one request through the chain: request hooks, response hooks, then observation and completion.

mod body;
mod observer;
mod request;
mod response;
mod state;

pub use body::{BodyError, ReadBody};
pub use request::{Outcome, Rewrite};
pub use response::Response;
pub use state::Exchange;
