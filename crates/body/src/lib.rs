//! Bodies that a node limits, paces, decodes, transforms, observes or compresses.
//!
//! Start at [`BodyStream`], which passes one body through a chain of filters. Each of those jobs is a [`BodyFilter`],
//! of which this crate has the [`Decoder`] and the [`Encoder`]. [`metadata`] updates the headers of a body that has
//! changed. A body without filters needs no stream, and costs nothing here.

mod decoder;
mod encoder;
mod filter;
pub mod metadata;
mod plugin_error;
mod stream;
#[cfg(test)]
mod tests;

pub use decoder::Decoder;
pub use encoder::Encoder;
pub use filter::{BodyFilter, Chunk, FilterError, Filtered, MAX_CHUNK};
pub use plugin_error::PluginError;
pub use stream::BodyStream;
