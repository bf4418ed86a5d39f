//! The hooks and imports of plugin contract 0.2, in a real node.

mod bodies;
mod grants;
mod hooks;
mod requests;
