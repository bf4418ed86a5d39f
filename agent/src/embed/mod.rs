//! The API for programs that embed an agent.
//!
//! Start with `builder.rs`, which spawns the agent's task (`running.rs`) and returns a [`Handle`] to it. The handle
//! turns [`ListenOptions`] into a [`Registration`], or into a [`StreamListener`] that yields each [`Connection`]. It
//! also subscribes to [`Events`]. Requests reach the program's own services through the `local` module.
//!
//! Dropping a [`StreamListener`] unregisters its endpoint, because nothing could accept its connections. Dropping a
//! [`Registration`] does not, because its service still works. The agent shuts down gracefully once every handle,
//! registration and listener is gone.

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
