//! Strict HTTP/1.x server codec (RFC 9112).

mod body;
pub(crate) mod exchange;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod half_close;
mod head;
mod lines;
mod read_buffer;
mod response;
mod target;
