//! The passage of one request through the chain: request hooks, response hooks, then observation and completion.

mod additions;
mod body;
mod checkpoint;
mod local;
mod observer;
mod plain;
mod request;
mod response;
mod retry;
mod state;
mod transform;

pub use additions::ForeignSecret;
pub use body::{BodyError, ReadBody};
pub use checkpoint::Checkpoint;
pub use request::{Outcome, Rewrite};
pub use response::Response;
pub use retry::{Retries, Retry};
pub use state::Exchange;
