//! Requests that another node or an agent responds to.

pub(crate) mod forward;
pub(crate) mod peers;
pub(crate) mod requests;
