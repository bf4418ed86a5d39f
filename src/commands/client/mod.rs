//! HTTP clients for the admin API of a node and the inspector of an agent.

pub(crate) mod admin;
pub(crate) mod error;
pub(crate) mod inspector;
pub(crate) mod responder;
pub(crate) mod transport;
