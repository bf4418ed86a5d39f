//! The API for programs that embed an agent: a builder, a handle to the running agent, and its listeners.

#[cfg(feature = "axum")]
mod axum;
mod builder;
mod connection;
mod events;
mod handle;
mod listener;
mod options;
mod registration;
mod running;

pub use builder::Builder;
pub use connection::Connection;
pub use events::Events;
pub use handle::Handle;
pub use listener::StreamListener;
pub use options::ListenOptions;
pub use registration::Registration;
