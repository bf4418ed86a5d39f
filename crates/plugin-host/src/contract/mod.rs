//! The WIT contracts: their bindings, and the heads and edits that cross them.
//!
//! `bindings` is generated from `wit/`, with the resource types in `handles`. `hooks` lists the functions that a plugin
//! may export, and `released` is the public part of that list. Start with `head`, which is what a hook sees. What a
//! hook changes is in `overlay` for headers and responses, `request_state` for stored values, and `upstream` for the
//! choice of an agent.

pub(crate) mod bindings;
pub(crate) mod handles;
pub(crate) mod head;
pub(crate) mod hooks;
pub(crate) mod overlay;
pub(crate) mod released;
pub(crate) mod request_state;
pub(crate) mod upstream;
