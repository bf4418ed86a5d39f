//! Sessions, and what a node remembers about them to save work.

pub(crate) mod cache;
pub(crate) mod claims;
pub(crate) mod data;
pub(crate) mod refreshes;
