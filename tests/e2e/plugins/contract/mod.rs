//! The hooks and imports of plugin contract 0.2, in a real node.

mod bodies;
mod encodings;
mod fairness;
mod grants;
mod hooks;
mod local_responses;
mod partial_bodies;
mod requests;
mod streams;
mod transforms;
