//! Bodies that a node limits, paces, decodes, transforms, observes or compresses. Each of these is a [`BodyFilter`] in one
//! [`BodyStream`]. A body without filters has none, and costs nothing here.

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
