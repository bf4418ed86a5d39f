//! The passage of one request through the chain: request hooks, response hooks, then observation and completion.

mod authenticate;
mod body;
mod checkpoint;
mod local;
mod observer;
mod pass;
mod plain;
mod released;
mod request;
mod reroutes;
mod response;
mod retry;
mod state;
mod target;
mod transform;
mod waivers;
mod way;

pub use authenticate::Authentication;
pub use body::{BodyError, ReadBody};
pub use checkpoint::Checkpoint;
pub use pass::{Outcome, Rewrite};
pub use request::RequestHooks;
pub use reroutes::{Checkpoints, Restart, SavedAttempt};
pub use response::Response;
pub use retry::{Retries, Retry};
pub use state::Exchange;
pub use target::ForeignSecret;
