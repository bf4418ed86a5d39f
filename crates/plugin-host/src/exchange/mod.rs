//! The passage of one request through the chain: request hooks, response hooks, then observation and completion.

mod body;
mod local;
mod observer;
mod request;
mod response;
mod state;
mod stream;
mod transform;

pub use body::{BodyError, ReadBody};
pub use request::{Outcome, Rewrite};
pub use response::Response;
pub use state::Exchange;
pub use stream::BodyStream;
